"""The benchmarks of caches and of scripts across shards. `run` starts them."""

import argparse
import json
import random
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import mean, median

from redis import Redis

from launcher import HOST, Process, free_ports, node, server, wait_until

BULLMQ = Path(__file__).parents[1] / "cluster/src/targets/redis/bullmq.js"
KEY_LEN, VALUE = 8, bytes(1000)
ZIPF_EXPONENT = 0.99
PIPELINE = 50


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/redis/run")
    add = parser.add_argument
    add("benchmark", choices=["hit-rate", "bullmq"])
    add("binary", type=lambda text: Path(text).resolve(), help="the binary under test")
    add("--valkey", default="valkey-server", help="the reference for the hit rate")
    add("--keys", type=int, default=50_000, help="the keys of the trace; a tenth of them fit")
    add("--rate", type=int, default=2000, help="the requests of the trace per second")
    add("--jobs", type=int, default=5000, help="the jobs of one round")
    add("--rounds", type=int, default=5, help="the rounds of jobs")
    options = parser.parse_args()
    (hit_rates if options.benchmark == "hit-rate" else job_rates)(options)


def hit_rates(options: argparse.Namespace) -> None:
    """Replays one Zipf trace on each cache. The first third only warms the caches up."""
    draw, room = random.Random(1), options.keys // 10
    keys = draw.sample([f"{number:0{KEY_LEN}}" for number in range(options.keys)], options.keys)
    weights = [rank**-ZIPF_EXPONENT for rank in range(1, options.keys + 1)]
    trace = draw.choices(keys, weights, k=3 * options.keys)
    quota = f"--evict true --bytes-max {room * (KEY_LEN + len(VALUE))}"
    with (
        valkey(options.valkey, keys[:room]) as reference,
        ringwood(options.binary, quota) as one,
        ringwood(options.binary, f"{quota} --shards 8") as eight,
    ):
        ports = {"Valkey": reference, "One shard": one, "Eight shards": eight}
        caches = [Redis(HOST, port) for port in ports.values()]
        samples = []
        for start in range(0, len(trace), PIPELINE):
            # Valkey measures idle times in seconds, so a faster trace would be unfair to it.
            due = time.monotonic() + PIPELINE / options.rate
            samples.append([request(cache, trace[start : start + PIPELINE]) for cache in caches])
            time.sleep(max(0, due - time.monotonic()))
    for name, *measured in zip(ports, *samples[len(samples) // 3 :], strict=True):
        hit_rate, size = map(mean, zip(*measured, strict=True))
        print(f"{name}: hit rate {hit_rate:.1%}, with {size:.0f} keys on average")


def request(cache: Redis, keys: list[str]) -> tuple[float, int]:
    """Reads the keys and stores the missing ones. Returns the hit rate and the cache's size."""
    missing = {key: VALUE for key, value in zip(keys, cache.mget(keys), strict=True) if not value}
    if missing:
        cache.mset(missing)
    return 1 - len(missing) / len(keys), cache.dbsize()


def job_rates(options: argparse.Namespace) -> None:
    """Runs alternating rounds of empty jobs, and compares their median rates."""
    with ringwood(options.binary, "") as one, ringwood(options.binary, "--shards 8") as eight:
        queues = {
            "One shard": (one, "bench"),
            "Eight shards, with a hash tag": (eight, "{bench}"),
            "Eight shards, without": (eight, "bench"),
        }
        rounds = [
            [run_jobs(port, queue, options.jobs) for port, queue in queues.values()]
            for _ in range(options.rounds)
        ]
    rates = [median(column) for column in zip(*rounds, strict=True)]
    for name, rate in zip(queues, rates, strict=True):
        print(f"{name}: {rate:.0f} jobs/s, ratio {rate / rates[0]:.2f}")


def run_jobs(port: int, queue: str, jobs: int) -> float:
    command = ["node", "-e", BULLMQ.read_text(), HOST, str(port), str(jobs), queue]
    seconds, _latencies = json.loads(subprocess.check_output(command))
    return jobs / float(seconds)


@contextmanager
def ringwood(binary: Path, policy: str) -> Iterator[int]:
    """Starts one node whose database 0 has the `policy` flags, and yields its Redis port."""
    [port] = free_ports(1)
    with node(binary, redis_port=port, memory_budget=None) as running:
        create = f"namespace create redis --mode strong --routing braces {policy}"
        subprocess.run(
            [binary, "--url", running.url, *create.split()], check=True, capture_output=True
        )
        yield port


@contextmanager
def valkey(binary: str, keys: list[str]) -> Iterator[int]:
    """Starts an empty cache with the memory that `keys` need, and yields its port."""
    [port] = free_ports(1)
    program = str(Path(binary).resolve()) if Path(binary).exists() else binary
    command = [program, "--bind", HOST, "--port", str(port), "--save", ""]
    with (
        tempfile.TemporaryDirectory() as folder,
        server(Path(folder, "valkey.log"), *command, cwd=folder) as process,
    ):
        wait_until("Valkey listens", lambda: is_listening(process, port))
        with Redis(HOST, port) as cache:
            for start in range(0, len(keys), PIPELINE):
                request(cache, keys[start : start + PIPELINE])
            cache.config_set("maxmemory", cache.info("memory")["used_memory"])
            cache.config_set("maxmemory-policy", "allkeys-lru")
            cache.flushdb()
        yield port


def is_listening(process: Process, port: int) -> bool:
    assert process.poll() is None, process.describe_exit()
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


main()
