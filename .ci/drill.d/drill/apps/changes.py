"""Consumers of the change feed: the search index of the Python examples, and a mirror.

Each copy must converge to its source. Most keys are written only once or twice, so a later write
does not hide a missed one.
"""

import logging
import signal
import time
from abc import abstractmethod
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from ringwood import Client, Namespace
from search_index import Index

import launcher
from drill.apps.base import SdkApplication
from drill.checks import eventually, require
from drill.site.cluster import Cluster
from drill.site.process import Process

# After these events, a namespace has gone back in time or is another one.
RESETS = ("restore", "recreate", "undrop", "lost-cluster")
# The value and the expiry time, in Unix seconds, of each key.
Contents = dict[str, tuple[str, float | None]]

log = logging.getLogger(__name__)


class FeedApplication(SdkApplication):
    policy = "--keep-changes 1h"
    # This value is above the nodes' `limits.value_len`, so the feed omits it.
    LARGE = "large " * 25_000

    @abstractmethod
    def await_document(self, key: str) -> None:
        """Lets the copy receive a key that has just been written."""

    @abstractmethod
    def copied(self) -> Contents: ...

    def step(self) -> None:
        older = f"doc{self.turn - 5}"
        if self.turn % 3 == 0:
            with self.history.writing(older, None):
                self.data.delete(older)
        elif self.turn % 3 == 1:
            self._put(older, "edited", ttl=86_400)
        if self.turn % 20 == 1:
            self._put("large", self.LARGE)
        self._put(f"doc{self.turn}", "new")
        self.await_document(f"doc{self.turn}")

    def verify(self) -> None:
        self.step()
        source, copy = contents(self.data), self.copied()
        labels = {key: " ".join(text.split()[:2]) for key, (text, _) in source.items()}
        wrong = self.history.mismatches("", labels)
        require(not wrong, wrong)
        # A write with an unknown outcome may still be on its way.
        keys = sorted(key for key in source.keys() | copy if source.get(key) != copy.get(key))
        eventually(not keys, f"the copy differs in {len(keys)} keys, such as {keys[:5]}")

    def _put(self, key: str, text: str, ttl: int | None = None) -> None:
        with self.history.writing(key, f"turn{self.turn} {text.split()[0]}"):
            self.data.put(key, f"turn{self.turn} {text}", ttl=ttl)


class WatchedIndex(Index):
    def __init__(self, path: Path, on_reset: Callable[[], None]) -> None:
        super().__init__(path)
        self._on_reset = on_reset

    def start_again(self) -> None:
        self._on_reset()
        super().start_again()


class Search(FeedApplication):
    name, title = "search", "Search index"

    def connect(self) -> None:
        super().connect()
        index = WatchedIndex(self.folder / "index.db", self._on_reset)
        self._index = self.resources.enter_context(closing(index))

    def await_document(self, key: str) -> None:
        self._index.catch_up(self.data)
        is_found = key in self._index.search(f"turn{self.turn}")
        may_be_lost = self.history.has_loss(self.history.now)
        require(is_found or may_be_lost, f"the feed has caught up without {key}")

    def copied(self) -> Contents:
        query = "SELECT key, body, expires_at FROM documents JOIN words ON id = words.rowid"
        return {key.decode(): (body, end) for key, body, end in self._index.db.execute(query)}

    def _on_reset(self) -> None:
        # A new first pass would hide any change that the feed has missed.
        require(self.event in RESETS, "the feed has ended without a restore or a drop")


class Mirror(FeedApplication):
    """Mirrors an eventual namespace to a strong one, in a second cluster of one node."""

    name, title = "mirror", "Mirror"
    # The seconds for which a step waits for its key.
    DELAY = 5

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        http, peer = launcher.free_ports(2)
        self._standby = launcher.Node(
            cluster.options.binary, folder / "standby", "standby", http_port=http, peer_port=peer
        )

    def connect(self) -> None:
        super().connect()
        self._standby.start("--partitions=4")
        self.resources.callback(self._standby.kill)
        client = self.resources.enter_context(Client(self._standby.url))
        self._copy = client.ensure_namespace("copy", mode="strong")
        self._start_mirror()

    def on_exit(self, worker: Process) -> None:
        """Acts as a supervisor, but only where the source may be missing or unavailable."""
        if worker is self._mirror:
            require(self.event in (*RESETS, "lost-quorum"), worker.describe_exit())
            log.info("%s", worker.describe_exit())
            self._start_mirror()

    def await_document(self, key: str) -> None:
        deadline = time.monotonic() + self.DELAY * self.cluster.options.patience
        while not self._copy.exists(key):
            eventually(time.monotonic() < deadline, f"{key} has not reached the standby")
            time.sleep(0.2)

    def copied(self) -> Contents:
        return contents(self._copy)

    def verify(self) -> None:
        """Also ends the mirror as an operator would, so that it compares both sides itself."""
        super().verify()
        finished = self._mirror
        finished.send_signal(signal.SIGINT)
        finished.wait(self.cluster.options.limit)
        self._start_mirror()
        require(finished.returncode == 0, finished.describe_exit())

    def _start_mirror(self) -> None:
        (token := self.folder / "token").write_text(self.token)
        self._mirror = self.spawn(
            self.cluster.options.binary,
            *(f"--url={node.url}" for node in self.cluster.nodes),
            *(f"--ca-cert={self.cluster.ca}", f"--token-file={token}"),
            *("mirror", self.name, "copy", "--follow", "--replace"),
            f"--to-url={self._standby.url}",
            log="mirror",
        )


def contents(namespace: Namespace) -> Contents:
    entries = [one if one.has_value else namespace.get(one.key) for one in namespace.scan()]
    return {
        entry.key: (entry.text, entry.expires_at.timestamp() if entry.expires_at else None)
        for entry in entries
        if entry
    }
