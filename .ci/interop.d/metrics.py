"""Checks the metrics of a node with promtool."""

import subprocess

STANDARD = {"process_cpu_seconds_total", "process_resident_memory_bytes", "ringwood_build_info"}


def check_metrics(page: str, *also_expected: str) -> None:
    """Fails unless promtool accepts the page ."""
    lines = page.splitlines()
    sampled = {metric_name(line) for line in lines if not line.startswith("#")}
    missing = {*STANDARD, *also_expected} - sampled
    assert not missing, f"these metrics have no sample: {sorted(missing)}"
    subprocess.run(["promtool", "check", "metrics"], input=page, text=True, check=True)


def metric_name(line: str) -> str:
    """Returns the name in a sample."""
    return line.replace("{", " ").split()[0]
