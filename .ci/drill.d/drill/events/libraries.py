"""Tries the further features of Redis libraries once. Producers and workers use different nodes."""

import operator
from datetime import timedelta
from pathlib import Path

import rq
import urllib3
from celery import chord
from redis import Redis
from rq.command import send_shutdown_command

from drill.checks import NotYet, eventually, in_parallel, require, retry
from drill.site.cluster import Cluster
from drill.site.node import REDIS_PORT
from drill.site.process import Process
from drill.stage import Stage
from drill.workers import celery_tasks

# No application uses these databases.
DATABASE, EXPORTED_DATABASE = 10, 11


def library_features(stage: Stage) -> None:
    cluster = stage.cluster
    checks = [check_celery, check_rq, check_bullmq, check_lock, check_exporter]
    in_parallel(lambda check: check(cluster), checks, threads=2)
    # The adapter's requests time out after five seconds, so it must not compete for the CPU.
    run_script(cluster, "socket-io.mjs")
    for database in DATABASE, EXPORTED_DATABASE:
        cluster.cli(f"namespace drop redis-{database} --yes")


def check_celery(cluster: Cluster) -> None:
    (near, far, *_), limit = urls(cluster), cluster.options.limit
    app, add = celery_tasks.app, celery_tasks.add
    app.conf.update(broker_url=near, result_backend=near)
    command = ["celery", "--app", celery_tasks.__name__, "--broker", far, "--result-backend", far]
    with Process([*command, "worker", "--concurrency=2"], Path("celery-features.log")):
        require(add.delay(2, 3).get(limit) == 5, "a task has a wrong result")
        delayed = add.apply_async((4, 5), countdown=0.2)
        require(delayed.get(limit) == 9, "a delayed task has a wrong result")
        doubles = chord([add.s(number, number) for number in range(10)], celery_tasks.total.s())
        require(doubles.delay().get(limit) == 90, "a chord has a wrong result")
        require(app.control.ping(timeout=limit, limit=1), "the Celery worker ignores a ping")


def check_rq(cluster: Cluster) -> None:
    (near, far, *_), limit = urls(cluster), cluster.options.limit
    queue = rq.Queue(connection=Redis.from_url(near, socket_timeout=limit))
    first = queue.enqueue(operator.add, 2, 3)
    dependent = queue.enqueue(operator.mul, 2, 3, depends_on=first)
    scheduled = queue.enqueue_in(timedelta(seconds=1), operator.sub, 2, 3)
    failing = queue.enqueue(operator.truediv, 1, 0, retry=rq.Retry(max=1))
    with Process(["rq", "worker", "--with-scheduler", "--url", far], Path("rq-features.log")):
        for job, expected in [(first, 5), (dependent, 6), (scheduled, -1)]:
            result = job.latest_result(timeout=int(limit))
            require(result and result.return_value == expected, f"{job} has the result {result}")
        retry(lambda: eventually(failing.id in queue.failed_job_registry, "no job failed"), limit)
        [worker] = rq.Worker.all(queue=queue)
        send_shutdown_command(queue.connection, worker.name)
        retry(lambda: eventually(not rq.Worker.count(queue=queue), "the worker still runs"), limit)


def check_bullmq(cluster: Cluster) -> None:
    run_script(cluster, "bullmq-features.mjs")


def check_lock(cluster: Cluster) -> None:
    limit = cluster.options.limit
    holder, rival, *_ = (Redis.from_url(url, socket_timeout=limit) for url in urls(cluster))
    with holder.lock("lock", timeout=limit) as lock:
        require(not rival.lock("lock").acquire(blocking=False), "a lock has two holders")
        require(lock.extend(limit) and lock.reacquire() and lock.owned(), "a lock was lost")
    with rival.lock("lock", blocking=False):
        require(holder.lock("lock").locked(), "another node does not see a lock")
    require(not holder.exists("lock"), "a released lock still exists")


def check_exporter(cluster: Cluster) -> None:
    cluster.redis(EXPORTED_DATABASE, "MSET", "a", "1", "b", "2", "c", "3")
    expected = {"redis_up 1", f'redis_db_keys{{db="db{EXPORTED_DATABASE}"}} 3'}
    expected.add('redis_exporter_last_scrape_error{err=""} 0')
    listen, limit = "127.0.0.1:9121", cluster.options.limit

    def check() -> None:
        try:
            page = urllib3.request("GET", f"http://{listen}/metrics", retries=False, timeout=limit)
        except urllib3.exceptions.HTTPError as error:
            raise NotYet(f"the exporter does not respond: {error}") from error
        missing = expected - set(page.data.decode().splitlines())
        eventually(not missing, f"the exporter does not report {missing}")

    command = ["prometheus-redis-exporter", f"-web.listen-address={listen}"]
    command += [f"-redis.addr=rediss://{cluster.nodes[1].address}:{REDIS_PORT}"]
    command += [f"-redis.password={cluster.token}", f"-tls-ca-cert-file={cluster.ca}"]
    with Process(command, Path("exporter.log")):
        retry(check, limit)


def urls(cluster: Cluster) -> list[str]:
    return [cluster.redis_url(node.address, DATABASE) for node in cluster.nodes]


def start_script(cluster: Cluster, script: str, arguments: list[str]) -> Process:
    """Starts a script of the folder `node`."""
    command = ["node", str(cluster.options.work / "node" / script), *arguments]
    variables = {"NODE_EXTRA_CA_CERTS": str(cluster.ca)}
    return Process(command, Path(f"{script}.log"), variables, is_piped=True)


def run_script(cluster: Cluster, script: str) -> None:
    with start_script(cluster, script, urls(cluster)) as process:
        require(process.wait(cluster.options.limit) == 0, process.describe_exit())
