"""The job of all queues."""

from pathlib import Path


def record(journal: str, job: int) -> None:
    with Path(journal).open("a") as file:
        file.write(f"{job}\n")
