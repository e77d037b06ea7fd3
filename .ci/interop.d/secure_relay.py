"""Relays on loopback that record the bytes of every connection through them."""

import socket
import threading
from contextlib import suppress

from launcher import HOST


class Relay:
    """Forwards the connections of one port to another, and records each direction of each."""

    def __init__(self, port: int, target: int) -> None:
        self.streams: list[bytearray] = []
        self._target = target
        self._listener = socket.create_server((HOST, port))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        with suppress(OSError):
            # This ends the `accept` that is in progress.
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        # The node may not be listening yet.
        with client, suppress(OSError), socket.create_connection((HOST, self._target)) as node:
            responses = threading.Thread(target=self._copy, args=[node, client], daemon=True)
            responses.start()
            self._copy(client, node)
            responses.join()

    def _copy(self, source: socket.socket, destination: socket.socket) -> None:
        recorded = bytearray()
        self.streams.append(recorded)
        with suppress(OSError):
            destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                recorded.extend(data)
                destination.sendall(data)
        with suppress(OSError):
            destination.shutdown(socket.SHUT_WR)
