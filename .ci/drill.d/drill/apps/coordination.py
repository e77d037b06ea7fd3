"""Applications that rely on transactions, watches and locks."""

import math
import time
from contextlib import suppress
from random import Random

from ringwood import Lock, Namespace, Op, RingwoodError

from drill.apps.base import NodeProgram, SdkApplication
from drill.checks import eventually, require
from drill.options import REPOSITORY
from drill.site.node import HTTP_PORT


class Transfers(SdkApplication):
    """Transfers across shards in Node.js, and a copy of the accounts that a gRPC watch maintains.

    All accounts start at 0, so their total must stay 0. Each transfer also increments a count.
    """

    name, title, policy = "transfers", "Transfers, watcher", "--mode strong --shards 2"
    ACCOUNTS = ("ada", "alan", "barbara", "edsger", "grace", "leslie")

    def connect(self) -> None:
        # grpc-js passes the host as the TLS server name, where Node.js refuses an IP address.
        address, protos = f"localhost:{HTTP_PORT}", REPOSITORY / "crates/proto/proto"
        self._program = NodeProgram(self, "transfers.mjs", address, protos)

    def step(self) -> None:
        with self.history.writing("count", "+1"):
            self._program.call("transfer", *Random(self.turn).sample(self.ACCOUNTS, 2), self.turn)
        self.verify()

    def verify(self) -> None:
        stored = self._program.call("read", [*self.ACCOUNTS, "count"])
        total = sum(stored.get(account, 0) for account in self.ACCOUNTS)
        require(total == 0, f"the total has changed: {stored}")
        count, allowed = stored.get("count", 0), self.history.count("count")
        require(count in allowed, f"the count of transfers is {count}, which is outside {allowed}")
        copy = self._program.call("awaitCopy", stored)
        eventually(copy == stored, f"the watcher has {copy} instead of {stored}")


class Election(SdkApplication):
    """Two elections. The leader of one keeps working, and each leader of the other dies at once."""

    name, title, policy = "election", "Election", "--mode strong"
    TTL = 10

    def connect(self) -> None:
        super().connect()
        self._lock: Lock | None = None
        self._elected = self._died = -math.inf
        self._fencing_token = 0
        self.resources.callback(self._resign)

    def step(self) -> None:
        if not self._lock or self._lock.lost:
            self._resign()
            self._lock = self.data.lock("leader", ttl=self.TTL, wait=1)
            require(self._lock.token > self._fencing_token, "the fencing token has not increased")
            self._elected, self._fencing_token = self.history.now, self._lock.token
        is_leader = self.data.txn(when=[self._lock.condition], then=[Op.put("report", "done")])
        require(is_leader or not self._must_lead(), "a leader with a valid lease was deposed")
        eventually(is_leader, "the leader has lost its lock")
        if not self.data.exists("mortal"):
            self._elect_mortal_leader()

    def verify(self) -> None:
        if rival := self._campaign(self.data, "leader"):
            with rival:
                require(not self._must_lead(), "there are two leaders")
        age = time.monotonic() - self._died
        eventually(age < 2 * self.TTL, f"a leader that died {age:.0f} s ago has no successor")

    def _elect_mortal_leader(self) -> None:
        age = time.monotonic() - self._died
        require(age > self.TTL or self.history.has_loss(self._died), f"a lease lasted {age:.1f} s")
        # Closing a client stops its keep-alives, and releases nothing.
        with self.new_client() as client:
            if self._campaign(client.namespace(self.name), "mortal"):
                self._died = self.history.now

    def _campaign(self, data: Namespace, key: str) -> Lock | None:
        try:
            return data.lock(key, ttl=self.TTL, wait=0)
        except RingwoodError as error:
            if error.code != "LOCK_HELD":
                raise
            return None

    def _must_lead(self) -> bool:
        return bool(self._lock and not self._lock.lost and not self.history.has_loss(self._elected))

    def _resign(self) -> None:
        lock, self._lock = self._lock, None
        if lock:
            with suppress(RingwoodError):
                lock.release()
