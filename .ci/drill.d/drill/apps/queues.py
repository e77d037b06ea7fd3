"""Job queues. Every acknowledged job must run, and no worker may exit.

A job appends its number to a file, so the evidence that it has run does not depend on the store.

An outage of a node can lose the reply that carries jobs to a worker. BullMQ and the consumer group
deliver those jobs again. RQ and Dramatiq keep them in the store until somebody requeues them. Only
Celery loses such a job. The libraries behave in the same way with Redis.
"""

import logging
import re
import time
from abc import abstractmethod
from pathlib import Path
from typing import Any

import celery
import dramatiq
import rq
from dramatiq.brokers.redis import MAINTENANCE_SCALE, RedisBroker
from kombu.exceptions import OperationalError
from redis import Redis, RedisError, ResponseError

from drill.apps.base import NodeProgram, RedisApplication
from drill.checks import eventually, require
from drill.site.cluster import Cluster
from drill.site.process import Process
from drill.workers.jobs import record

# A job counts as undelivered once this many later jobs have run.
OVERTAKEN_MAX = 3

log = logging.getLogger(__name__)


class Queue(RedisApplication):
    def __init__(self, cluster: Cluster, folder: Path) -> None:
        super().__init__(cluster, folder)
        self.journal = folder / "finished-jobs"
        self.journal.touch()
        # The start and the end of the submission of each acknowledged job that is not verified yet.
        self._submitted: dict[int, tuple[float, float]] = {}
        self._latest_finished = 0
        self._verifying_from: int | None = None
        self._outages = cluster.outages

    @abstractmethod
    def submit(self, job: int) -> None: ...

    def recover(self, jobs: list[int]) -> None:
        """Handles jobs that an outage left undelivered, if the library does not do so itself."""

    def step(self) -> None:
        backlog = [end for job, (_, end) in self._submitted.items() if job > self._latest_finished]
        # The producer slows down while jobs wait, so that a slow worker can catch up.
        if len(backlog) < 3 or self.history.now > backlog[-1] + 5:
            self.submit(self.turn)
            self._submitted[self.turn] = self.history.now, time.monotonic()
        previous, self._latest_finished = self._latest_finished, max(self._finished(), default=0)
        eventually(self._latest_finished > previous, "the worker has run no further job")

    def verify(self) -> None:
        has_outage = self.cluster.outages > self._outages
        # The latest job is normally left to the next verification. After an outage it is due now: a
        # thawed node runs the fetches of closed connections, and only this verification recovers.
        latest = max(self._submitted, default=0)
        self._verifying_from = self._verifying_from or (latest + 1 if has_outage else latest)
        due = [job for job in self._submitted if job < self._verifying_from]
        missing = self._missing(due)
        if missing and has_outage and self._is_overtaken(missing[-1]):
            self.recover(missing)
            missing = self._missing(due)
        eventually(not missing, f"jobs {missing} have not run")
        super().verify()
        for job in due:
            self._submitted.pop(job, None)
        self._verifying_from, self._outages = None, self.cluster.outages

    def reconnect(self) -> None:
        self.await_jobs()
        super().reconnect()

    def await_jobs(self) -> None:
        """Lets a running worker finish its jobs."""
        deadline = time.monotonic() + self.cluster.options.progress_limit
        awaited = self._submitted.keys() if self._processes else set()
        while awaited - self._finished() and time.monotonic() < deadline:
            time.sleep(0.1)

    def _missing(self, jobs: list[int]) -> list[int]:
        """Returns those of the jobs that must still run."""
        waiting = self._submitted.keys() - self._finished()
        return [j for j in jobs if j in waiting and not self.history.has_loss(*self._submitted[j])]

    def _is_overtaken(self, job: int) -> bool:
        return sum(other > job for other in self._finished()) >= OVERTAKEN_MAX

    def _finished(self) -> set[int]:
        return set(map(int, self.journal.read_text().split()))


class Celery(Queue):
    name, title, database = "celery", "Celery", 0
    # Kombu raises `AttributeError` if it publishes on a channel that a timeout has closed.
    errors = (RedisError, OperationalError, AttributeError)

    def connect(self) -> None:
        super().connect()
        self._producer = celery.Celery(broker=self.url, set_as_current=False)
        self.resources.callback(self._producer.close)
        self._workers: list[Process] = []
        self._start_worker()
        # The broken connections that can no longer explain a lost job.
        self._settled_breaks = 0

    def on_exit(self, worker: Process) -> None:
        """Acts as the supervisor that Celery needs with any server.

        Its worker crashes if the connection breaks while it holds an unacknowledged job. An exit
        for any other cause fails.
        """
        crash = r"Connection to broker lost.*Unrecoverable error: AttributeError"
        has_outage = self.cluster.outages > self._outages
        require(has_outage and re.search(crash, worker.output(), re.S), worker.describe_exit())
        log.warning("restarting the worker of Celery after it lost its connection")
        self._start_worker()

    def submit(self, job: int) -> None:
        self._producer.send_task("record", (str(self.journal), job))

    def recover(self, jobs: list[int]) -> None:
        """Gives up one job for each outage that broke the worker's connection.

        The worker takes one job at a time with `BRPOP`, so the reply holds the only copy.
        """
        breaks = self._breaks()
        if len(jobs) <= min(breaks - self._settled_breaks, self.cluster.outages - self._outages):
            log.warning("Celery lost the jobs %s with its connections", jobs)
            self._settled_breaks = breaks
            for job in jobs:
                del self._submitted[job]

    def verify(self) -> None:
        """Also tries the remote control, which uses channels and scripts."""
        eventually(self._producer.control.ping(timeout=5, limit=1), "the worker ignores a ping")
        super().verify()
        self._settled_breaks = self._breaks()

    def _breaks(self) -> int:
        # The later workers append to the same log.
        return self._workers[0].output().count("Connection to broker lost")

    def _start_worker(self) -> None:
        options = "--app=drill.workers.celery_tasks", "--broker", self.url
        self._workers.append(self.spawn("celery", *options, "worker", "--concurrency=1"))


class BullMq(Queue):
    name, title, database = "bullmq", "BullMQ", 1

    def connect(self) -> None:
        super().connect()
        self._program = NodeProgram(self, "bullmq.mjs", self.url, self.journal)

    def submit(self, job: int) -> None:
        self._program.call("submit", job)


class Rq(Queue):
    name, title, database = "rq", "RQ", 2
    # The worker forks and connects again for each job.
    interval = 2.0

    def connect(self) -> None:
        super().connect()
        self._queue = rq.Queue(connection=self.resources.enter_context(Redis.from_url(self.url)))
        self._start_worker()

    def on_exit(self, worker: Process) -> None:
        """Acts as the supervisor that RQ needs with any server.

        Its worker exits if a connection breaks during a job, or if it cannot connect when it
        starts. An exit for any other cause fails.
        """
        causes = re.findall(r"^[\w.]+Error: .*|Redis connection timeout", worker.output(), re.M)
        cause = causes[-1] if causes else worker.describe_exit()
        # In redis-py, `BusyLoadingError` is a kind of `ConnectionError`.
        is_disconnected = re.search(
            "(Connection|BusyLoading|Timeout)Error|connection timeout", cause
        )
        # At its start, RQ logs a `ConnectionError` as one line, and other errors with a traceback.
        is_disconnected = is_disconnected or re.fullmatch(r"ERROR:root:.*\n", worker.output())
        has_outage = self.cluster.outages > self._outages
        require(is_disconnected and has_outage, f"the worker has exited: {cause}")
        log.warning("restarting the worker of RQ after: %s", cause)
        self._start_worker()

    def submit(self, job: int) -> None:
        self._queue.enqueue(record, str(self.journal), job, job_id=f"job-{job}")

    def recover(self, jobs: list[int]) -> None:
        """Requeues the jobs that RQ has recorded as taken by a worker, or as failed.

        RQ's own maintenance takes minutes to declare them failed, and then needs `rq requeue`.
        """
        queue = self._queue
        taken = {
            *queue.intermediate_queue.get_job_ids(),
            *queue.started_job_registry.get_job_ids(),
            *queue.failed_job_registry.get_job_ids(),
        }
        for name in taken & {f"job-{job}" for job in jobs}:
            log.warning("requeueing %s of RQ", name)
            queue.push_job_id(name)

    def _start_worker(self) -> None:
        self.spawn("rq", "worker", "--url", self.url)


class Dramatiq(Queue):
    name, title, database = "dramatiq", "Dramatiq", 3

    def connect(self) -> None:
        super().connect()
        self._actor = dramatiq.actor(broker=RedisBroker(url=self.url))(record)
        worker = "dramatiq", "drill.workers.dramatiq_tasks", "--processes=1"
        self.spawn("env", f"DRILL_REDIS_URL={self.url}", *worker)

    def submit(self, job: int) -> None:
        self._actor.send(str(self.journal), job)

    def recover(self, jobs: list[int]) -> None:
        """Runs Dramatiq's maintenance, which requeues the unacknowledged jobs of dead workers.

        Dramatiq never does so for a live worker. A timeout of 0 makes every worker count as dead.
        """
        log.warning("running the maintenance of Dramatiq for the jobs %s", jobs)
        RedisBroker(
            client=self.redis, heartbeat_timeout=0, maintenance_chance=MAINTENANCE_SCALE
        ).do_qsize(self._actor.queue_name)

    def verify(self) -> None:
        """Also requires that a delayed job is accepted, because its queue has other keys."""
        self._actor.send_with_options(args=(str(self.journal), 0), delay=100)
        super().verify()


class Streams(Queue):
    """A consumer group. Its consumers also claim the entries whose delivery was lost."""

    name, title, database = "streams", "Consumer group", 4

    def connect(self) -> None:
        super().connect()
        self._consumer = self.resources.enter_context(Redis.from_url(self.url))

    def submit(self, job: int) -> None:
        self.redis.xadd("jobs", {"job": job})

    def step(self) -> None:
        try:
            self._consume(f"consumer-{self.turn % 2}")
        except ResponseError as error:
            if "NOGROUP" not in str(error):
                raise
            require(not self._finished() or self.history.losses, "the group has disappeared")
            self._consumer.xgroup_create("jobs", "workers", "0", mkstream=True)
        super().step()

    def _consume(self, name: str) -> None:
        claimed: Any = self._consumer.xautoclaim("jobs", "workers", name, min_idle_time=2000)
        fresh: Any = self._consumer.xreadgroup("workers", name, {"jobs": ">"}, block=100)
        for entry, fields in claimed[1] + (fresh[0][1] if fresh else []):
            record(str(self.journal), int(fields[b"job"]))
            self._consumer.xack("jobs", "workers", entry)
