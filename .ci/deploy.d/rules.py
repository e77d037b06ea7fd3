"""Runs the unit tests of the alert rules, and checks that each alert has tests and a runbook.

Usage: rules.py
"""

import re
from typing import Any

from programs import DEPLOY, ROOT, documents, run

RULES = DEPLOY / "monitoring/alerts.yml"
TESTS = sorted(DEPLOY.glob("monitoring/*.test.yml"))
RUNBOOKS = "docs/operations/alerts.md"


def alerts() -> list[dict[str, Any]]:
    [rules] = documents(RULES.read_text())
    return [rule for group in rules["groups"] for rule in group["rules"]]


def check_redis_codes() -> None:
    """The Redis metric has no status label, so its alert must list the codes of server errors."""
    reference = (ROOT / "docs/reference/errors.md").read_text()
    codes = "|".join(sorted(re.findall(r"^\| `(\w+)` \| 5", reference, re.MULTILINE)))
    selector = f'ringwood_resp_errors_total{{code=~"{codes}"}}'
    assert any(selector in alert["expr"] for alert in alerts()), f"no alert has {selector}"


def main() -> None:
    tests = [test for path in TESTS for test in documents(path.read_text())[0]["tests"]]
    cases = [case for test in tests for case in test["alert_rule_test"]]
    outcomes = {(case["alertname"], bool(case["exp_alerts"])) for case in cases}
    names = [alert["alert"] for alert in alerts()]
    for name, alert in zip(names, alerts(), strict=True):
        assert (name, True) in outcomes, f"{name} has no test in which it fires"
        assert (name, False) in outcomes, f"{name} has no test in which it stays quiet"
        assert alert["annotations"]["runbook"] == f"{RUNBOOKS}#{name.lower()}"
    sections = re.findall(r"^### (Ringwood\w+)$", (ROOT / RUNBOOKS).read_text(), re.MULTILINE)
    assert sections == names, f"{RUNBOOKS} needs one section for each alert, in the same order"
    check_redis_codes()
    run("promtool", "check", "rules", RULES)
    run("promtool", "test", "rules", *TESTS)
    print(f"alert rules: {len(names)} alerts have a firing case, a quiet case and a runbook")


if __name__ == "__main__":
    main()
