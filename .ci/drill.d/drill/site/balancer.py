"""A TCP load balancer for Kubernetes, and for the Redis and gRPC clients, which know one address.

It gives new connections to the ready nodes in turn, and does not end TLS. It probes `/readyz` every
second. After two failed probes in a row, it closes the node's connections. As in Kubernetes, a
process that has just started gets no connections until it has passed a probe.

Other clients of etcd fail over by themselves, so each node has a relay for them, without probes.
The relay of a removed node leads to another one, like a host name that the operator has moved.
"""

import itertools
import logging
import socket
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress

from drill.site.cluster import Cluster
from drill.site.node import ETCD_PORT, ETCD_RELAY_PORTS, HTTP_PORT, REDIS_PORT, Node
from launcher import Process

HOST = "127.0.0.1"
FAILED_PROBES_MAX = 2

log = logging.getLogger(__name__)


class Balancer:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._failed_probes: Counter[Node] = Counter()
        self._admitted: set[Process] = set()
        self._connections: dict[socket.socket, Node] = {}
        self._turns = itertools.count()

    def start(self) -> None:
        spawn(self._probe)
        for port in HTTP_PORT, REDIS_PORT, ETCD_PORT, *ETCD_RELAY_PORTS:
            spawn(self._accept, socket.create_server((HOST, port)), port)

    def _probe(self) -> None:
        while True:
            for node in list(self._cluster.nodes):
                process, is_ready = node.process, self._cluster.is_ready(node)
                if is_ready:
                    self._admitted.add(process)
                self._failed_probes[node] = 0 if is_ready else self._failed_probes[node] + 1
                if self._failed_probes[node] == FAILED_PROBES_MAX:
                    log.info("%s is not ready", node.name)
                    shut_down(*(c for c, to in self._connections.copy().items() if to is node))
            time.sleep(1)

    def _accept(self, listener: socket.socket, port: int) -> None:
        serve = self._relay if port in ETCD_RELAY_PORTS else self._serve
        while True:
            spawn(serve, listener.accept()[0], port)

    def _relay(self, client: socket.socket, port: int) -> None:
        nodes = list(self._cluster.nodes)
        owners = (node for node in nodes if node.etcd_endpoint == f"{HOST}:{port}")
        address = next(owners, nodes[port % len(nodes)]).address, ETCD_PORT
        with client, suppress(OSError), socket.create_connection(address) as server:
            exchange(client, server)

    def _serve(self, client: socket.socket, port: int) -> None:
        nodes = deque(node for node in list(self._cluster.nodes) if node.process in self._admitted)
        nodes.rotate(next(self._turns))
        with client:
            for node in sorted(nodes, key=lambda node: self._failed_probes[node]):
                with suppress(OSError), socket.create_connection((node.address, port)) as server:
                    self._connections[client] = node
                    exchange(client, server)
                    del self._connections[client]
                    return


def exchange(client: socket.socket, server: socket.socket) -> None:
    replies = spawn(copy, server, client)
    copy(client, server)
    replies.join()


def copy(source: socket.socket, destination: socket.socket) -> None:
    with suppress(OSError):
        destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            destination.sendall(data)
    shut_down(source, destination)


def shut_down(*connections: socket.socket) -> None:
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def spawn(target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread
