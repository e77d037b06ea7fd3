"""Kills the leader of a Redis database at chosen moments, with clients on chosen nodes."""

import threading
import time

from redis import Redis, RedisError
from redis.client import PubSub

from drill.checks import NotYet, require, retry
from drill.events.faults import endure_absence
from drill.events.libraries import DATABASE, start_script, urls
from drill.site.node import Node
from drill.stage import Stage

NAMESPACE = f"redis-{DATABASE}"
ROUNDS = 10
JOBS_PER_ROUND = 1000
# The time for which a killed node stays down, and the limit on all rounds, in seconds.
DOWNTIME = 3
TIME_LIMIT = 1800


def subscriber_failover(stage: Stage) -> None:
    """Subscriptions and keyspace notifications on the other nodes must lose nothing."""
    cluster, limit = stage.cluster, stage.options.limit

    def connect(node: Node) -> Redis:
        url = cluster.redis_url(node.address, DATABASE)
        return Redis.from_url(url, decode_responses=True, socket_timeout=limit)

    def expect(subscriber: PubSub, data: object) -> None:
        message = subscriber.get_message(timeout=limit)
        require(message and message["data"] == data, f"{message} has arrived instead of {data!r}")

    retry(lambda: write(connect(cluster.nodes[0])), limit)
    cluster.await_settled()
    leader = cluster.leader(NAMESPACE)
    listener, publisher, *_ = map(connect, cluster.others(leader))
    listener.config_set("notify-keyspace-events", "Kx")
    with listener.pubsub() as subscriber:
        subscriber.subscribe(f"__keyspace@{DATABASE}__:mortal")
        expect(subscriber, 1)
        require(publisher.publish("news", "unheard") == 0, "an unused channel has a subscriber")

        leader.kill()
        subscriber.subscribe("news")
        expect(subscriber, 2)
        publisher.publish("news", "during the election")
        expect(subscriber, "during the election")
        retry(lambda: write(publisher), limit)
        publisher.set("mortal", 1, px=500)
        expect(subscriber, "expired")
        endure_absence(stage, leader)

        # The subscription is older than the new process.
        cluster.start(leader)
        restarted = connect(leader)
        retry(lambda: write(restarted), limit)
        for number in range(100):
            restarted.publish("news", number)
        for number in range(100):
            expect(subscriber, str(number))
    cluster.cli(f"namespace drop {NAMESPACE} --yes")


def leader_kills(stage: Stage) -> None:
    """BullMQ and a consumer group must lose nothing at full speed, with a kill in each round."""
    cluster = stage.cluster
    cluster.redis(DATABASE, "XGROUP", "CREATE", "entries", "group", "0", "MKSTREAM")
    with start_script(cluster, "leader-kills.mjs", urls(cluster)) as workload:
        watchdog = threading.Timer(TIME_LIMIT * stage.options.patience, workload.kill)
        watchdog.start()
        for _ in range(ROUNDS):
            cluster.await_settled()
            leader = cluster.leader(NAMESPACE)
            workload.write_line(JOBS_PER_ROUND)
            require(workload.read_line() == "halfway\n", "the workload has ended early")
            leader.kill()
            time.sleep(DOWNTIME)
            cluster.start(leader)
            require(workload.read_line() == "done\n", "the workload has ended early")
        workload.communicate()
        watchdog.cancel()
        require(workload.returncode == 0, workload.describe_exit())
    cluster.cli(f"namespace drop {NAMESPACE} --yes")


def write(client: Redis) -> None:
    try:
        client.set("probe", 1)
    except RedisError as error:
        raise NotYet(f"a write fails: {error}") from error
