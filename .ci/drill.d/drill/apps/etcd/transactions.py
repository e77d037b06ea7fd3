"""Concurrent transactions and watches on every node, whose history `replay` checks."""

import itertools
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from random import Random

from drill.apps.etcd import replay
from drill.apps.etcd.base import EtcdApplication
from drill.apps.etcd.replay import AUTHOR, Log, State, Transaction, state_of
from drill.checks import eventually, require
from drill.site.cluster import Cluster
from etcd_client import ALL_KEYS, Client, EtcdError, revision_of

KEYS = [b"key-%d" % number for number in range(6)]
WATCHERS = 3
# The longest sleep between the requests of one client, and their timeout, in seconds.
SLEEP_MAX = 0.1
TIMEOUT = 5
# The seconds after which a watcher resumes on another node.
WATCH_LIFETIME = 7
# etcd returns these errors only for a request that it has not proposed.
REFUSALS = ("etcdserver: no leader", "etcdserver: too many requests")
# These events replace the namespace, so that watchers must list again and a new history starts.
REPLACEMENTS = ("restore", "undrop")

log = logging.getLogger(__name__)


class Transactions(EtcdApplication):
    name, title = "etcd-history", "Transactions, watchers"
    errors = (EtcdError,)

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self._transactions: list[Transaction] = []
        self._logs: list[Log] = []
        self._threads: list[Future[None]] = []
        self._serials = itertools.count()
        # The highest revision that any client has seen, and that of a recent write.
        self._highest = self._written = 0
        self._lock = threading.Lock()

    def connect(self) -> None:
        enter = self.resources.enter_context
        self._clients = [enter(closing(Client(to, self.identity))) for to in self.endpoints]
        # The revisions of a new namespace need not follow those of the dropped one.
        if not self._logs or self.event == "recreate":
            self._transactions = []
            self._highest = self._written = 0
            start = self._clients[0].call("Range", ALL_KEYS, TIMEOUT)
            self._logs = [Log(start) for _ in range(WATCHERS)]
        self._is_over = threading.Event()
        pool = enter(ThreadPoolExecutor(WATCHERS + len(self._clients)))
        self.resources.callback(self._is_over.set)
        self._threads += [
            *(pool.submit(self._repeat, self._transact, n) for n in range(len(self._clients))),
            *(pool.submit(self._repeat, self._watch, n) for n in range(WATCHERS)),
        ]

    def step(self) -> None:
        """Waits until a watcher has received a new write."""
        self._check_threads()
        before = self._highest
        while not before < self._written <= max(one.position for one in self._logs):
            eventually(time.monotonic() < self.history.now + TIMEOUT, "no write reaches a watcher")
            time.sleep(0.02)

    def verify(self) -> None:
        self._check_threads()
        floor = self._highest
        final = self._clients[self.turn % len(self._clients)].call("Range", ALL_KEYS, TIMEOUT)
        end = revision_of(final)
        require(end >= floor, f"the revision goes back from {floor} to {end}")
        while min(one.position for one in self._logs) < end:
            eventually(time.monotonic() < self.history.now + 2 * WATCH_LIFETIME, "a watcher lags")
            time.sleep(0.1)
        with self._lock:
            for one in self._logs:
                states = [state for at, state in one.states().items() if at <= end]
                eventually(states, "a watcher has just listed again")
                require(states[-1] == state_of(final), f"a watcher has {states[-1]}, not {final}")
            if self.event in REPLACEMENTS:
                for one in self._logs:
                    one.start = final
                    one.changes = {at: events for at, events in one.changes.items() if at > end}
            replay.check(self._transactions, self._logs)
        answered = sum(bool(one.response) for one in self._transactions)
        log.info("%d of %d transactions have a response", answered, len(self._transactions))

    def _check_threads(self) -> None:
        for thread in self._threads:
            if thread.done():
                thread.result()

    def _repeat(self, action: Callable[[int, Random], None], number: int) -> None:
        random = Random(f"{self.cluster.options.seed} {self.turn} {number}")
        while not self._is_over.wait(SLEEP_MAX):
            with suppress(EtcdError):
                action(number, random)

    def _transact(self, number: int, random: Random) -> None:
        """Stays on one node, also while that node is cut off from its peers."""
        seen: State = {}
        while not self._is_over.wait(random.uniform(0, SLEEP_MAX * self.cluster.options.patience)):
            value = b"%d" % next(self._serials)
            keys = random.sample(KEYS, random.randrange(4))
            writes = {key: random.choice([value, value, None]) for key in keys}
            writes |= {AUTHOR: value} if keys else {}
            guard = random.choice(KEYS)
            expected = seen.get(guard, {}).get("mod_revision", 0)
            one = Transaction(guard, expected, writes, self._highest)
            with self._lock:
                self._transactions.append(one)
            try:
                response = self._clients[number].call("Txn", one.request(), TIMEOUT)
            except EtcdError as error:
                one.is_refused = error.text in REFUSALS
                raise
            seen = state_of(response["responses"][0]["response_range"])
            with self._lock:
                one.response = response
                self._highest = max(self._highest, revision_of(response))
                if writes and "succeeded" in response:
                    self._written = revision_of(response)

    def _watch(self, number: int, random: Random) -> None:
        client = random.choice(self._clients)
        own = self._logs[number]
        request = ALL_KEYS | {"start_revision": own.position + 1, "prev_kv": True}
        with client.stream("Watch", WATCH_LIFETIME) as stream:
            stream.send({"create_request": request | {"progress_notify": True}})
            while not self._is_over.is_set():
                response = stream.receive()
                if "compact_revision" in response:
                    require(self.event in REPLACEMENTS, f"a watch cannot resume: {response}")
                    start = client.call("Range", ALL_KEYS, TIMEOUT)
                    with self._lock:
                        self._logs[number] = Log(start)
                if "canceled" in response:
                    return
                if "created" not in response:
                    with self._lock:
                        own.add(response)
                        self._highest = max(self._highest, own.position)
                # The first request for progress races with the events that the watcher has missed.
                if "created" in response or random.random() < 0.2:
                    stream.send({"progress_request": {}})
