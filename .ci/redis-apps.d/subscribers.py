"""Checks that subscriptions and keyspace notifications outlast the death of a leader."""

from contextlib import suppress

from redis import Redis, ResponseError
from redis.client import PubSub

from cluster import HOST, Node, replicated_leader
from nodes import PATIENCE, wait_until


def check_failover(nodes: list[Node]) -> None:
    leader = replicated_leader(nodes, "redis")
    listener, publisher = (connect(node) for node in nodes if node is not leader)
    listener.config_set("notify-keyspace-events", "Kx")
    with listener.pubsub() as subscriber:
        subscriber.subscribe("__keyspace@0__:mortal")
        assert receive(subscriber) == 1
        assert publisher.publish("news", "unheard") == 0

        leader.kill()
        subscriber.subscribe("news")
        assert receive(subscriber) == 2
        publisher.publish("news", "during the election")
        assert receive(subscriber) == "during the election"
        wait_until("the database has a leader", lambda: serves(publisher))
        publisher.set("mortal", 1, px=500)
        assert receive(subscriber) == "expired"

        # The new process has never been told of the subscription.
        leader.start()
        restarted = connect(leader)
        wait_until("the node serves again", lambda: serves(restarted))
        for number in range(100):
            restarted.publish("news", number)
        assert [receive(subscriber) for _ in range(100)] == list(map(str, range(100)))


def connect(node: Node) -> Redis:
    return Redis(HOST, node.redis_port, decode_responses=True, socket_timeout=PATIENCE)


def serves(client: Redis) -> bool:
    with suppress(ResponseError):
        return bool(client.set("probe", 1))
    return False


def receive(subscriber: PubSub) -> object:
    message = subscriber.get_message(timeout=PATIENCE)
    assert message is not None, "no message has arrived"
    return message["data"]
