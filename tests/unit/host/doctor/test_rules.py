"""The table of rules is whole, and every rule has its check."""

from __future__ import annotations

import json
from dataclasses import fields

from nodegate.host.doctor import machine, openings, running
from nodegate.host.doctor.evaluation import CHECKS
from nodegate.host.rules import BY_ID, RULES, WANTED, role_variables


def test_every_rule_has_one_check_and_every_check_a_rule() -> None:
    checks = {
        value
        for module in (machine, openings, running)
        for name, value in vars(module).items()
        if getattr(value, "__module__", "") == module.__name__ and not name.startswith("_")
    }
    assert set(CHECKS.values()) == checks
    assert len(BY_ID) == len(RULES) == len(checks)


def test_every_rule_has_a_rationale_and_a_remedy() -> None:
    assert all(rule.title and rule.why and rule.mend and rule.source for rule in RULES)


def test_the_role_gets_every_value_as_plain_json() -> None:
    variables = json.loads(json.dumps(role_variables()))
    assert variables["wanted_ssh_port"] == WANTED.ssh_port
    assert len(variables) == len(fields(WANTED))
