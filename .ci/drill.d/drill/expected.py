"""The cells that are known to fail. The change that repairs one also removes it from this list.

Most of them depend on timing or on the node that a client uses, so a listed cell may also pass.
"""

from dataclasses import dataclass

# The subjects of an event besides the applications.
PROCEDURE = "procedure"
STATUS = "status"


@dataclass(frozen=True)
class ExpectedFailure:
    events: tuple[str, ...]
    subjects: tuple[str, ...]
    reason: str


FAILURES: list[ExpectedFailure] = []


def find(event: str, subject: str) -> ExpectedFailure | None:
    return next((one for one in FAILURES if event in one.events and subject in one.subjects), None)
