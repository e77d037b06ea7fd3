"""The drill: real applications run on a secured cluster while an operator follows the manual.

Imports point down this list.

- `__main__` starts one sandbox for each seed, and `report` prints and records their results.
- `run` takes one seed through its events, and judges each cell.
- `events` has the operator's procedures and the faults. They act on a `stage`.
- `runner` drives one application on a thread, and times its pauses.
- `apps` has the applications and their checks. `workers` has the code of their child processes.
- `site` has the machines, the cluster and the load balancer.
"""
