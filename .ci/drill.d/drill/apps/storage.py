"""Applications that store plain keys: large values, a moving window, and a bystander."""

import math
from random import Random

from ringwood import RingwoodError

from drill.apps.base import SdkApplication
from drill.checks import require


class LargeValues(SdkApplication):
    """Overwrites a few large values. A reader must get one whole version."""

    name, title, interval = "large", "Large values", 2.0
    KEYS = ("film", "song")
    SIZE = 300_000

    def step(self) -> None:
        key, version = self.KEYS[self.turn % len(self.KEYS)], str(self.turn)
        self._check(key)
        with self.history.writing(key, version):
            self.data.put_stream(key, [self._contents(version)])

    def verify(self) -> None:
        for key in self.KEYS:
            self._check(key)

    def _check(self, key: str) -> None:
        version = None
        if entry := self.data.get(key):
            version = entry.value.partition(b":")[0].decode(errors="replace")
            require(entry.value == self._contents(version), f"{key} is not one whole version")
        allowed = self.history.allowed(key)
        require(version in allowed, f"{key} has the version {version} instead of {allowed}")

    def _contents(self, version: str) -> bytes:
        return f"{version}:".encode() + Random(version).randbytes(self.SIZE)


class Timeline(SdkApplication):
    """Appends time-ordered keys to a range namespace, and deletes the oldest."""

    name, title, policy = "timeline", "Ordered keys", "--mode strong --partitioning range"
    WINDOW = 30

    def step(self) -> None:
        key = f"{self.turn:06}"
        with self.history.writing(key, key):
            self.data.put(key, key)
        for old in self._scan()[: -self.WINDOW][:2]:
            with self.history.writing(old, None):
                self.data.delete(old)

    def verify(self) -> None:
        self._scan()

    def _scan(self) -> list[str]:
        entries = list(self.data.scan())
        keys = [entry.key for entry in entries]
        require(keys == sorted(set(keys)), f"the scan is out of order: {keys}")
        wrong = self.history.mismatches("", {entry.key: entry.text for entry in entries})
        require(not wrong, wrong)
        return keys


class Bystander(SdkApplication):
    """Reads and writes an eventual namespace. It must get no error while it has a quorum."""

    name, title, interval = "bystander", "Bystander", 0.5
    KEYS = 32
    # The time from which the cluster has had a quorum without a break.
    quorum_since = -math.inf

    def step(self) -> None:
        key, value = f"key-{self.turn % self.KEYS}", str(self.turn)
        try:
            entry = self.data.get(key)
            found, allowed = entry.text if entry else None, self.history.allowed(key)
            require(found in allowed, f"{key} is {found} instead of {allowed}")
            with self.history.writing(key, value):
                self.data.put(key, value, idempotent=True)
        except RingwoodError as error:
            require(self.history.now < self.quorum_since, f"an error despite a quorum: {error}")
            raise

    def verify(self) -> None:
        wrong = self.history.mismatches("", {entry.key: entry.text for entry in self.data.scan()})
        require(not wrong, wrong)
