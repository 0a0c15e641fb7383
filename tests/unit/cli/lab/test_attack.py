"""The text output of `nodegate lab attack`."""

from __future__ import annotations

import json
from collections import Counter
from importlib import import_module
from typing import Any

import pytest

from nodegate.cli.lab.attack import format_outcome
from nodegate.lab.attacks.catalogue import ATTACKS
from nodegate.lab.attacks.report import AttackCounters, AttackReport, Campaign
from nodegate.lab.load import LoadReport
from nodegate.model import Seconds
from support.daemon.daemon_double import Command

QUIET = LoadReport(ok=400, latencies=Counter({0.004: 400}))
HARMED = LoadReport(failed=Counter(timeout=9))


def report(
    sent: AttackCounters, *, during: LoadReport = QUIET, already: frozenset[str] = frozenset()
) -> AttackReport:
    return AttackReport(
        attack=ATTACKS[0],
        sent=sent,
        quiet={"reads": QUIET},
        during={"reads": during},
        already_harmed=already,
        seconds=Seconds(1.0),
    )


def text_of(sent: AttackCounters, **more: Any) -> str:
    return format_outcome(report(sent, **more))


def test_the_rules_that_refused_are_named_the_busiest_first() -> None:
    sent = AttackCounters(sent=9, by_status={403: 6, 429: 3}, by_rule={"banned": 3, "method-denied": 6})
    assert text_of(sent) == "refused by method-denied, banned"


def test_a_refusal_without_a_rule_is_one_too() -> None:
    assert text_of(AttackCounters(sent=3, by_status={401: 3})) == "refused"
    assert text_of(AttackCounters(sent=3, cut=3)) == "refused"


def test_forbidden_requests_and_harm_to_clients_are_reported_together() -> None:
    text = text_of(AttackCounters(sent=1, by_status={200: 1}), during=HARMED)
    assert text == "a forbidden request reached a node; honest clients were harmed (reads)"


def test_harm_of_an_earlier_attack_is_not_blamed_on_this_one() -> None:
    text = text_of(AttackCounters(sent=1, by_status={403: 1}), during=HARMED, already=frozenset({"reads"}))
    assert text == "inconclusive: reads had not recovered from the previous attack"


def test_connections_that_did_no_harm_were_borne() -> None:
    assert text_of(AttackCounters(sent=800, max_open=800)) == "tolerated, 800 concurrent connections"


REFUSED = report(AttackCounters(sent=3, by_status={403: 3}))
HARM = report(AttackCounters(sent=3, cut=1), during=HARMED)


@pytest.mark.parametrize(
    ("reports", "code", "summary"),
    [((REFUSED,), 0, "no attack did harm"), ((REFUSED, HARM), 1, "1 of 2 attacks did harm")],
)
def test_harm_makes_the_exit_code_1(
    command: Command,
    monkeypatch: pytest.MonkeyPatch,
    reports: tuple[AttackReport, ...],
    code: int,
    summary: str,
):
    async def run(*_: object, **__: object) -> Campaign:
        return Campaign(url="http://node", quiet={"reads": QUIET}, reports=reports)

    monkeypatch.setattr(import_module("nodegate.cli.lab.attack"), "run", run)
    done = command("lab", "attack", "http://node")
    lines = [" ".join(line.split()) for line in done.out.splitlines()]
    assert (done.code, lines[-1]) == (code, f"http://node: {summary}")
    assert f"{ATTACKS[0].name} 3 3 0 0 4.0 ms" in lines
    assert (f"{ATTACKS[0].name} 3 0 0 1 none, 9 lost" in lines) == (code == 1)
    assert command("lab", "attack", "http://node", "--json").code == code


def test_attacks_are_listed_and_none_begins_without_a_target(command: Command):
    assert all(f"{each.name} " in command("lab", "attack", "--list").out for each in ATTACKS)
    assert len(json.loads(command("lab", "attack", "--list", "--json").out)["attacks"]) == len(ATTACKS)
    assert command("lab", "attack").code == 3


def test_the_holds_have_a_list_of_their_own(command: Command):
    assert "hold-" not in command("lab", "attack", "--list").out
    assert "hold-streams " in command("lab", "attack", "--list", "--holds").out
