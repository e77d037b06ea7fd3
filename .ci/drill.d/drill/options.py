"""The command line."""

import argparse
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]


@dataclass(frozen=True)
class Options:
    """The flags, which `parse` describes."""

    work: Path
    binary: Path
    previous: Path | None
    seed: int
    seeds: int
    jobs: int
    short: bool
    events: list[str] | None
    applications: list[str] | None
    patience: float
    record: bool
    sandbox: Path | None

    @property
    def progress_limit(self) -> float:
        """The seconds within which an application must progress, or `status` must react."""
        return 30 * self.patience

    @property
    def limit(self) -> float:
        """The seconds for a command, and for the cluster or an application to catch up."""
        return 90 * self.patience


def parse(events: list[str], applications: list[str]) -> Options:
    parser = argparse.ArgumentParser(prog="drill")
    add = parser.add_argument
    add("--binary", type=existing, required=True, help="the binary under test")
    add("--previous", type=existing, help="the previous release, which the upgrade events need")
    add("--seed", type=int, default=1, help="the first seed")
    add("--seeds", type=int, default=1, help="the number of seeds")
    add("--jobs", type=int, default=1, help="the number of seeds that run side by side")
    add("--short", action="store_true", help="run only the events of CI")
    add("--events", type=names, help=f"run these in the given order: {', '.join(events)}")
    add("--applications", type=names, help=f"run only these: {', '.join(applications)}")
    add("--patience", type=float, default=1, help="a factor for time limits and step intervals")
    add("--record", action="store_true", help="write the pauses into the manual")
    # The folder with the installed applications.
    add("--work", type=existing, required=True, help=argparse.SUPPRESS)
    # The folder of one seed. It marks the process that runs inside that seed's sandbox.
    add("--sandbox", type=existing, help=argparse.SUPPRESS)
    options = Options(**vars(parser.parse_args()))

    for given, known in (options.events, events), (options.applications, applications):
        if unknown := set(given or ()) - set(known):
            parser.error(f"unknown name {unknown.pop()!r}; choose from {', '.join(known)}")
    if min(options.seeds, options.jobs, options.patience) <= 0:
        parser.error("--seeds, --jobs and --patience must be positive")
    is_partial = options.short or options.events or options.applications or not options.previous
    if options.record and is_partial:
        parser.error("--record needs all events, all applications and --previous")
    return options


def existing(text: str) -> Path:
    if not Path(text).exists():
        raise argparse.ArgumentTypeError(f"{text} does not exist")
    return Path(text).resolve()


def names(text: str) -> list[str]:
    return text.split(",")
