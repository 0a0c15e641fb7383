from __future__ import annotations

import json
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from nodegate.errors import Unavailable
from nodegate.host.doctor.facts import Result, State
from nodegate.host.doctor.run import Audit
from nodegate.host.rules import RULES, Severity
from support.daemon.daemon_double import Command

CRITICAL, KNOWN, *_ = (rule for rule in RULES if rule.severity is Severity.CRITICAL)
WARNING = next(rule for rule in RULES if rule.severity is Severity.WARNING)
RESULTS = (
    Result(rule=WARNING, state=State.PASS, text="all is fine"),
    Result(rule=WARNING, state=State.UNKNOWN, text="nobody knows"),
    Result(rule=KNOWN, state=State.FAIL, text="that is known"),
    Result(rule=WARNING, state=State.FAIL, text="a little broken"),
    Result(rule=CRITICAL, state=State.FAIL, text="quite broken"),
)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """What the command wants to know of which hosts."""
    calls: list[Any] = []

    async def audit(hosts: Any, expect: Any, **more: Any) -> tuple[Audit, ...]:
        calls.append((hosts, expect, more["prober"]))
        lost = Audit(host="lost", error=Unavailable("no way there"))
        return Audit(host="here", results=RESULTS, system="Debian", seconds=1.26), lost

    monkeypatch.setattr(import_module("nodegate.cli.doctor"), "audit", audit)
    return calls


def test_failures_come_first_and_passed_rules_are_shown_only_on_request(
    asked: list[Any], command: Command, tmp_path: Path
):
    file = tmp_path / "doctor.toml"
    file.write_text(f'[[silence]]\nrule = "{KNOWN.id}"\nreason = "until Monday"\nuntil = 2999-01-01\n')
    out = command("doctor", "-c", str(file)).out
    words = ["quite broken", "a little broken", "nobody knows", "that is known; until Monday"]
    places = [out.find(word) for word in words]
    assert (places, -1 in places) == (sorted(places), False)
    assert "all is fine" not in out
    assert "all is fine" in command("doctor", "--all").out
    assert "2 fail, 1 unknown, 1 pass, 1 silenced  (1.3 s)" in out
    assert "here  Debian\n" in out
    assert "not checked: no way there" in out


def test_hints_are_given_for_what_is_broken(asked: list[Any], command: Command):
    assert CRITICAL.mend not in command("doctor").out
    hints = command("doctor", "--fix-hints", "--all").out
    assert (hints.count(CRITICAL.why), hints.count(WARNING.why)) == (1, 1)


def test_each_host_is_audited_once_and_options_of_ssh_reach_it(asked: list[Any], command: Command):
    command("doctor", "a", "b", "a", "-p", "2222", "-o", "User=x", "--from", "c", "--unit", "iri.service")
    command("doctor")
    [(hosts, expect, outsider), (local, usual, nobody)] = asked
    assert [(host.name, host.port, host.options) for host in hosts] == [
        ("a", 2222, ("-o", "User=x")),
        ("b", 2222, ("-o", "User=x")),
    ]
    assert (expect.unit, outsider.name, outsider.port) == ("iri.service", "c", None)
    assert (len(local), usual.unit, nobody) == (1, None, None)


@pytest.mark.parametrize("arguments", [("--", "-oProxyCommand=x"), (" ",), ("a", "--from", " ")])
def test_an_ssh_option_is_not_accepted_as_a_host(
    arguments: tuple[str, ...], asked: list[Any], command: Command
):
    done = command("doctor", *arguments)
    assert (done.code, "is not a host" in done.err, asked) == (3, True, [])


def test_the_rules_are_listed_and_nothing_is_audited(asked: list[Any], command: Command):
    listed = command("doctor", "--rules")
    document = json.loads(command("doctor", "--rules", "--json").out)
    assert [line.split()[0] for line in listed.out.splitlines()] == ["RULE", *(rule.id for rule in RULES)]
    assert [each["id"] for each in document["rules"]] == [rule.id for rule in RULES]
    assert (listed.code, asked) == (0, [])


def test_programs_get_one_document(asked: list[Any], command: Command):
    done = command("doctor", "--json")
    assert json.loads(done.out)["exit_code"] == done.code == 2
    assert json.loads(command("doctor", "--sarif").out)["version"] == "2.1.0"
