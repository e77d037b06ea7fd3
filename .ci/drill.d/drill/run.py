"""Takes one seed through its events. It runs in a sandbox, in the folder for the seed's files."""

import logging
import os
import time
from random import Random

from drill.checks import describe
from drill.events import Event, plan
from drill.options import Options
from drill.report import PROCEDURE, STATUS, Cell, passed
from drill.site.cluster import Cluster
from drill.stage import Stage

log = logging.getLogger(__name__)


def run(options: Options) -> list[Cell]:
    os.umask(0o077)
    logging.basicConfig(filename="drill.log", format="%(asctime)s %(name)s: %(message)s")
    logging.getLogger("drill").setLevel(logging.INFO)
    random = Random(options.seed)
    events = plan(options, random)
    print(f"seed {options.seed}: {','.join(event.name for event in events)}")

    cluster = Cluster(options)
    if any(event.needs_previous for event in events):
        if not options.previous:
            raise SystemExit("the upgrade events need --previous")
        cluster.release = options.previous
    cluster.found()
    stage = Stage(options, cluster, random)

    cells = []
    for number, event in enumerate(events, 1):
        procedure, *others = perform(stage, event)
        cells += [procedure, *others]
        # After a failed procedure, the state of the cluster is unknown.
        if procedure.failure or number == len(events):
            break
        stage.reset([cell.subject for cell in others if needs_reset(cell)])
    return cells


def perform(stage: Stage, event: Event) -> list[Cell]:
    """Runs an event and the checks after it. The first cell is that of the procedure."""
    log.info("=== %s", event.name)
    began = time.monotonic()
    stage.begin(event.name)
    procedure = Cell(event.name, PROCEDURE, None)
    try:
        event.procedure(stage)
        stage.await_progress()
        stage.cluster.await_settled()
    except Exception as error:
        log.exception("the procedure failed")
        procedure.failure = describe(error)
    pauses = {name: runner.longest_pause(began) for name, runner in stage.runners.items()}
    if not procedure.failure:
        stage.verify_applications()
        stage.expect_clean_status()

    cells = [procedure, Cell(event.name, STATUS, stage.status_failure)]
    cells += [Cell(event.name, n, runner.failure, pauses[n]) for n, runner in stage.runners.items()]
    verdict = "ok" if passed(cells) else "FAILED"
    print(f"seed {stage.options.seed}: {event.name}: {verdict} ({time.monotonic() - began:.0f} s)")
    for cell in cells:
        if cell.failure:
            print(f"    FAILURE of {cell.subject}: {cell.failure}")
    return cells


def needs_reset(cell: Cell) -> bool:
    return cell.subject != STATUS and bool(cell.failure)
