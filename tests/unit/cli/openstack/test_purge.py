from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.openstack.purgeplan import Kind, PurgePlan, Resource
from nodegate.openstack.purging import Deletion, Result
from support.daemon.daemon_double import Command

OWN = SimpleNamespace(id="p", name="demo")


def network(name: str, created_at: str = "2026-01-01T00:00:00Z") -> Resource:
    return Resource(kind=Kind.NETWORK, id=f"id-{name}", name=name, project_id="p", created_at=created_at)


class Cloud:
    """What the credentials open: a project, and how its networks take their deletion."""

    def __init__(self) -> None:
        self.current_project: Any = OWN
        self.networks: Sequence[Resource] = (network("old"),)
        self.stays: set[str] = set()
        self.asked: list[str] = []

    def get_project(self, wanted: str) -> Any:
        return SimpleNamespace(id="q", name="other") if wanted == "other" else None

    def resources_of(self, _: Any, project: str) -> Sequence[Resource]:
        self.asked.append(project)
        return self.networks

    def purge(self, _: Any, plan: PurgePlan, **__: Any) -> list[Result]:
        words = {True: (Deletion.STAYED, "it is in use"), False: (Deletion.DELETED, "")}
        outcomes = [(each, *words[each.name in self.stays]) for each in plan.to_delete]
        self.networks = [each for each, outcome, _ in outcomes if outcome is Deletion.STAYED]
        return [Result(resource=each, outcome=outcome, why=why) for each, outcome, why in outcomes]


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> Cloud:
    made = Cloud()
    module = import_module("nodegate.cli.openstack.purge")
    monkeypatch.setattr(module, "connect", lambda name: made)
    monkeypatch.setattr(module, "log_in", lambda connection: None)
    monkeypatch.setattr(module, "resources_of", made.resources_of)
    monkeypatch.setattr(module.purging, "purge", made.purge)
    return made


@pytest.fixture
def purge(command: Command) -> Callable[..., Any]:
    return lambda *arguments: command("openstack", "purge", *arguments)


def test_a_plan_deletes_nothing_and_is_carried_out_as_it_was_shown(cloud: Cloud, purge: Callable[..., Any]):
    shown = purge("--dry-run")
    assert "demo (p): 1 resources to delete" in shown.out
    assert [each.name for each in cloud.networks] == ["old"]
    digest = shown.err.split("--apply ")[1].strip()
    cloud.networks = (*cloud.networks, network("new"))
    done = purge("--apply", digest)
    assert (done.code, done.out.splitlines()[-1]) == (0, "1 deleted, 0 left")
    assert purge("--apply", "0" * 12).code == 6
    assert purge("--apply", "../x").code == 6


@pytest.mark.parametrize(("typed", "left"), [("demo\n", 0), ("Demo\n", 1), ("", 1)])
def test_things_go_only_when_the_projects_name_is_typed(
    cloud: Cloud, purge: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, typed: str, left: int
):
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    assert purge().code == (5 if left else 0)
    assert len(cloud.networks) == left


def test_a_remaining_resource_is_reported_with_its_reason_and_exit_code_1(
    cloud: Cloud, purge: Callable[..., Any]
):
    cloud.networks = (network("free"), network("busy"))
    cloud.stays = {"busy"}
    done = purge("--yes")
    assert done.code == 1
    assert done.out.splitlines()[-2:] == [
        "network busy (id-busy) not deleted: it is in use",
        "1 deleted, 1 left",
    ]
    document = json.loads(purge("--yes", "--json").out)
    assert [(each["name"], each["outcome"]) for each in document["results"]] == [("busy", "stayed")]


def test_a_resource_that_is_protected_during_the_prompt_stays(
    cloud: Cloud, purge: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
):
    def confirm(_: str) -> str:
        cloud.networks = (replace(network("old"), protection="shared"),)
        return "demo"

    monkeypatch.setattr("builtins.input", confirm)
    done = purge()
    assert (done.code, done.out.splitlines()[-1]) == (1, "0 deleted, 1 left")


def test_an_empty_project_needs_no_confirmation(cloud: Cloud, purge: Callable[..., Any]):
    cloud.networks = ()
    done = purge()
    assert (done.code, done.err) == (0, "nothing to delete in demo\n")


def test_the_named_project_is_swept_and_else_that_of_the_credentials(cloud: Cloud, purge: Callable[..., Any]):
    for arguments in ((), ("--project", "demo"), ("--project", "p"), ("--project", "other")):
        assert purge("--dry-run", *arguments).code == 0
    assert cloud.asked == ["p", "p", "p", "q"]
    assert purge("--dry-run", "--project", "none").code == 6
    cloud.current_project = SimpleNamespace(id=None, name=None)
    assert "belong to no project" in purge("--dry-run").err


def test_at_most_ten_resources_are_listed_by_name(cloud: Cloud, purge: Callable[..., Any]):
    cloud.networks = [network(f"n{number:02}") for number in range(11)]
    assert "n09" in (shown := purge("--dry-run").out)
    assert "n10" not in shown
    assert "… and 1 more" in shown
    cloud.networks = cloud.networks[:10]
    assert "more" not in purge("--dry-run").out


def test_young_things_stay(cloud: Cloud, purge: Callable[..., Any]):
    cloud.networks = (network("old"), network("young", "2999-01-01T00:00:00Z"))
    assert "1 resources to delete" in purge("--dry-run", "--older-than", "1.5w").out
    wrong = purge("--dry-run", "--older-than", "soon")
    assert (wrong.code, "a number with s, m, h, d or w" in wrong.err) == (3, True)
