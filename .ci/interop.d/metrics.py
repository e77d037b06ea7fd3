"""Checks the metrics of a node with promtool."""

import subprocess

# Names that break Prometheus's conventions and stay for compatibility, with their replacements.
EXEMPT = {
    "ringwood_clock_behind_milliseconds": "ringwood_clock_behind_seconds",
    "ringwood_clock_held_back_milliseconds": "ringwood_clock_held_back_seconds",
    "ringwood_clock_silence_milliseconds": "ringwood_clock_silence_seconds",
    "ringwood_cluster_clock_ahead_milliseconds": "ringwood_cluster_clock_ahead_seconds",
    "ringwood_cluster_clock_behind_milliseconds": "ringwood_cluster_clock_behind_seconds",
}

STANDARD = {"process_cpu_seconds_total", "process_resident_memory_bytes", "ringwood_build_info"}


def check_metrics(page: str, *also_expected: str) -> None:
    """Fails unless promtool accepts the page without its exempt metrics."""
    lines = page.splitlines(keepends=True)
    sampled = {metric_name(line) for line in lines if not line.startswith("#")}
    missing = {*EXEMPT, *EXEMPT.values(), *STANDARD, *also_expected} - sampled
    assert not missing, f"these metrics have no sample: {sorted(missing)}"
    checked = "".join(line for line in lines if metric_name(line) not in EXEMPT)
    subprocess.run(["promtool", "check", "metrics"], input=checked, text=True, check=True)


def metric_name(line: str) -> str:
    """Returns the name in a sample, or in a HELP or TYPE comment."""
    words = line.replace("{", " ").split()
    return words[2] if words[0] == "#" else words[0]
