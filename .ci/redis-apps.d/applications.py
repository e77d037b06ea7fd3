"""Runs real Redis applications against three nodes. Producers and workers use different nodes.

The working directory must hold the scripts of `node` and their packages.

Usage: applications.py BINARY
"""

import operator
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path

import httpx
import rq
from celery import chord
from redis import Redis
from rq.command import send_shutdown_command

import celery_tasks
import subscribers
from cluster import HOST, cluster, free_ports
from nodes import PATIENCE, wait_until


def main(binary: Path) -> None:
    with cluster(binary) as nodes:
        check_applications(nodes[1].redis_port, nodes[2].redis_port)
        subscribers.check_failover(nodes)
    print("Redis applications: all work")


def check_applications(port: int, other_port: int) -> None:
    # The applications spend most of their time waiting, so they run side by side.
    checks: list[Callable[[int, int], None]]
    checks = [check_rq, check_bullmq, check_lock, check_exporter]
    with ThreadPoolExecutor(len(checks)) as pool:
        results = [pool.submit(check, port, other_port) for check in checks]
        check_celery(port, other_port)
        for result in results:
            result.result()
    # The adapter's requests time out after five seconds, so it must not compete for the CPU.
    check_socket_io(port, other_port)


def check_celery(port: int, worker_port: int) -> None:
    app, add = celery_tasks.app, celery_tasks.add
    app.conf.update(broker_url=url(port), result_backend=url(port, 1))
    servers = ["--broker", url(worker_port), "--result-backend", url(worker_port, 1)]
    with running("celery", "--app", "celery_tasks", *servers, "worker", "--concurrency", "2"):
        assert add.delay(2, 3).get(PATIENCE) == 5
        assert add.apply_async((4, 5), countdown=0.2).get(PATIENCE) == 9
        doubles = [add.s(number, number) for number in range(10)]
        assert chord(doubles, celery_tasks.total.s()).delay().get(PATIENCE) == 90
        assert app.control.ping(timeout=PATIENCE, limit=1)


def check_rq(port: int, worker_port: int) -> None:
    queue = rq.Queue(connection=Redis(HOST, port))
    first = queue.enqueue(operator.add, 2, 3)
    dependent = queue.enqueue(operator.mul, 2, 3, depends_on=first)
    scheduled = queue.enqueue_in(timedelta(seconds=1), operator.sub, 2, 3)
    failing = queue.enqueue(operator.truediv, 1, 0, retry=rq.Retry(max=1))
    with running("rq", "worker", "--with-scheduler", "--url", url(worker_port)):
        for job, expected in [(first, 5), (dependent, 6), (scheduled, -1)]:
            result = job.latest_result(timeout=PATIENCE)
            assert result is not None and result.return_value == expected, (job, result)
        wait_until("the job has failed", lambda: failing.id in queue.failed_job_registry)
        [worker] = rq.Worker.all(queue=queue)
        send_shutdown_command(queue.connection, worker.name)
        wait_until("the worker has stopped", lambda: rq.Worker.count(queue=queue) == 0)


def check_bullmq(*ports: int) -> None:
    subprocess.run(["node", "bullmq.mjs", *map(str, ports)], check=True, timeout=2 * PATIENCE)


def check_socket_io(*ports: int) -> None:
    subprocess.run(["node", "socket-io.mjs", *map(str, ports)], check=True, timeout=2 * PATIENCE)


def check_lock(port: int, other_port: int) -> None:
    holder, rival = Redis(HOST, port), Redis(HOST, other_port)
    with holder.lock("lock", timeout=PATIENCE) as lock:
        assert not rival.lock("lock").acquire(blocking=False)
        assert lock.extend(PATIENCE) and lock.reacquire() and lock.owned()
    with rival.lock("lock", blocking=False):
        assert holder.lock("lock").locked()
    assert not holder.exists("lock")


def check_exporter(port: int, other_port: int) -> None:
    Redis(HOST, other_port, db=2).mset({"a": 1, "b": 2, "c": 3})
    listen = f"{HOST}:{free_ports(1)[0]}"
    expected = {"redis_up 1", 'redis_db_keys{db="db2"} 3'}
    expected.add('redis_exporter_last_scrape_error{err=""} 0')
    http = httpx.Client(timeout=PATIENCE, trust_env=False)

    def is_reported() -> bool:
        with suppress(httpx.ConnectError):
            page = http.get(f"http://{listen}/metrics")
            return expected <= set(page.text.splitlines())
        return False

    flags = ["-redis.addr", url(port), "-web.listen-address", listen]
    with http, running("prometheus-redis-exporter", *flags):
        wait_until(f"the exporter reports {expected}", is_reported)


def url(port: int, database: int = 0) -> str:
    return f"redis://{HOST}:{port}/{database}"


@contextmanager
def running(*command: str) -> Iterator[None]:
    """Runs a program and its children for the duration of the block. A failure shows its output."""
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(command, stdout=log, stderr=log, process_group=0) as process,
    ):
        try:
            yield
        except BaseException:
            log.seek(0)
            sys.stderr.buffer.write(log.read())
            raise
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
