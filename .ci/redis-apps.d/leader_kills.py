"""Checks that BullMQ and a consumer group lose nothing while the leader is killed repeatedly.

`node/workload.mjs` produces, consumes and verifies. This script starts each of its rounds, and
kills the leader of the database in the middle of the round.

Usage: leader_kills.py BINARY
"""

import subprocess
import sys
import threading
import time
from pathlib import Path

from redis import Redis

from cluster import HOST, Node, cluster, replicated_leader

ROUNDS = 10
JOBS_PER_ROUND = 1000
# The time for which a killed node stays down, and the limit on the whole run, in seconds.
DOWNTIME = 3
TIME_LIMIT = 1800


def run(nodes: list[Node]) -> None:
    Redis(HOST, nodes[0].redis_port).xgroup_create("entries", "group", "0", mkstream=True)
    command = ["node", "workload.mjs", *(str(node.redis_port) for node in nodes)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as workload:
        assert workload.stdin is not None and workload.stdout is not None
        watchdog = threading.Timer(TIME_LIMIT, workload.kill)
        watchdog.start()
        try:
            for _ in range(ROUNDS):
                leader = replicated_leader(nodes, "redis")
                print(JOBS_PER_ROUND, file=workload.stdin, flush=True)
                assert workload.stdout.readline() == "halfway\n", "the workload has ended early"
                leader.kill()
                time.sleep(DOWNTIME)
                leader.start()
                assert workload.stdout.readline() == "done\n", "the workload has ended early"
            summary, _ = workload.communicate()
            assert workload.returncode == 0, "the workload has failed or timed out"
            print(f"{ROUNDS} leader kills: {summary}", end="")
        finally:
            watchdog.cancel()
            workload.kill()


if __name__ == "__main__":
    with cluster(Path(sys.argv[1])) as members:
        run(members)
