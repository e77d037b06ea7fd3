"""Reads `ringwood status --watch`, as an operator would."""

import logging
import re
import threading
from pathlib import Path

from drill.checks import Violation
from drill.site.cluster import Cluster
from drill.site.node import Node
from drill.site.process import Process

# The paragraphs of a page that hold figures. The others are the headline and the warnings.
FIGURES = re.compile(r"(cluster|nodes?|regions?|requests|data|Latencies|NAME|NODE)\b")

log = logging.getLogger(__name__)


def await_status(cluster: Cluster, node: Node, pattern: str, seconds: float) -> None:
    """Waits until the headline or a warning on the node's page matches `pattern`.

    Each of them is one line. A pattern may span three lines, and may continue on the next page.
    """
    command = cluster.command("status --watch", node)
    seen: list[str] = []
    with Process(command, Path("status.log"), is_piped=True) as status:
        watchdog = threading.Timer(seconds, status.kill)
        watchdog.start()
        words: list[str] = []
        while line := status.read_line():
            words += line.split()
            if line.strip() or not words:
                continue
            paragraph, words = " ".join(words), []
            if not FIGURES.match(paragraph):
                log.info("%s: %s", node.name, paragraph)
                seen.append(paragraph)
                if re.search(pattern, "\n".join(seen[-3:]), re.MULTILINE):
                    watchdog.cancel()
                    return
    raise Violation(f"for {seconds:.0f} s, {node.name} has not shown {pattern!r}, but {seen[-3:]}")
