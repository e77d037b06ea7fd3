"""Runs the scripts and the random episodes. Each starts without keys, and can be repeated alone."""

import argparse
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from random import Random

import launcher
from etcd_client import Client, EtcdError, real_etcd
from etcd_diff.generate import Generator
from etcd_diff.pair import Pair
from etcd_diff.scripts import SCRIPTS
from etcd_diff.watches import watching

REQUESTS_PER_PHASE = 40
WATCHES = 8


def main() -> None:
    parser = argparse.ArgumentParser(prog="etcd_diff")
    parser.add_argument("binary", type=Path)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first episode")
    parser.add_argument("--episodes", type=int, default=8, help="each has about 100 requests")
    parser.add_argument("--cluster", action="store_true", help="use three nodes in turn")
    options = parser.parse_args()
    with ExitStack() as stack:
        etcd = stack.enter_context(
            real_etcd(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        )
        if options.cluster:
            nodes = stack.enter_context(launcher.cluster(options.binary, has_etcd=True)).nodes
        else:
            [port] = launcher.free_ports(1)
            nodes = [stack.enter_context(launcher.node(options.binary, etcd_port=port))]
        addresses = [f"{node.address}:{node.etcd_port}" for node in nodes]
        clients = [stack.enter_context(closing(Client(address))) for address in addresses]
        failures = compare(etcd, clients, range(options.seed, options.seed + options.episodes))
    if failures:
        sys.exit(f"Ringwood differs from etcd in {failures} cases.")


def compare(etcd: Client, nodes: list[Client], seeds: range) -> int:
    """Prints the first difference of each case, and returns the number of failed cases."""
    cases: dict[str, Callable[[Pair], None]] = {script.__name__: script for script in SCRIPTS}
    cases |= {f"seed {seed}": partial(episode, Random(seed)) for seed in seeds}
    failures = responses = errors = 0
    for name, case in cases.items():
        pair = Pair(etcd, nodes)
        try:
            case(pair)
        except (AssertionError, EtcdError) as error:
            failures += 1
            print(f"--- {name}: {error}", flush=True)
        responses += pair.responses
        errors += pair.errors
    print(f"Compared {responses} responses with etcd's; {errors} of them were errors.")
    return failures


def episode(random: Random, pair: Pair) -> None:
    generator = Generator(random, pair)

    def send(method: str, request: launcher.Json) -> None:
        pair.call(method, request, uses_gateway=random.random() < 0.2)

    for _ in range(REQUESTS_PER_PHASE):
        send(*generator.request())
    # No watch is open, because a compaction would race with its catching up.
    for _ in range(random.randrange(3)):
        send("Compact", {"revision": generator.revision(), "physical": generator.chance(0.2)})
    with watching(pair, [generator.watch() for _ in range(WATCHES)]):
        for _ in range(REQUESTS_PER_PHASE):
            send(*generator.request())


if __name__ == "__main__":
    main()
