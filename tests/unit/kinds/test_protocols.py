"""Finding adapters by entry point, and packages that do not keep their promises."""

from __future__ import annotations

import sys
from importlib.metadata import EntryPoint, EntryPoints
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from nodegate import kinds as protocols
from nodegate.base import plugins as kinds
from nodegate.chains.http import Http
from nodegate.errors import Malformed, NotFound
from nodegate.kinds import BrokenKind
from nodegate.model import Node


@pytest.fixture
def installed(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Replace what is installed; the cache is emptied before and after."""

    def install(*points: EntryPoint) -> None:
        monkeypatch.setattr(kinds, "entry_points", lambda group: EntryPoints(points))
        forget()

    yield install
    forget()


def forget() -> None:
    kinds.installed_plugins.cache_clear()
    protocols.adapters_with.cache_clear()


def a_point(name: str, value: str) -> EntryPoint:
    return EntryPoint(name=name, value=value, group=kinds.GROUP)


def test_the_kinds_that_come_with_nodegate_are_found() -> None:
    found = protocols.adapters()
    assert {"iri", "evm", "hornet", "http", "rebased"} <= set(found)
    assert all(found[kind].kind == kind for kind in ("iri", "evm", "hornet", "http", "rebased"))
    assert protocols.adapter_of("iri") is found["iri"]


def test_an_unknown_kind_names_the_known_ones() -> None:
    with pytest.raises(
        NotFound, match=r"'btc' is not a kind of node; known: beacon, .*evm, hornet, http, iri, rebased"
    ):
        protocols.adapter_of("btc")


@pytest.mark.parametrize("value", ["no_such_module:X", "nodegate.chains.iri:NoSuch"])
def test_a_kind_that_cannot_be_loaded_says_so_and_the_others_go_on(installed: Any, value: str) -> None:
    installed(a_point("iri", "nodegate.chains.iri:Iri"), a_point("odd", value))
    assert protocols.adapters()["iri"].kind == "iri"
    with pytest.raises(Malformed, match=r"'odd' of the package .* cannot be loaded"):
        protocols.adapters()["odd"].read(Node(id="n", url="http://192.0.2.1", kind="odd"), ())
    (fault,) = protocols.faults()
    assert "'odd'" in fault


def test_a_kind_that_lacks_a_method_says_which(installed: Any) -> None:
    installed(a_point("odd", "nodegate.errors:NotFound"))
    (fault,) = protocols.faults()
    assert (
        fault
        == "the node kind 'odd' of the package nodegate.errors lacks kind, traffic, criteria, faults, ask, read"
    )


class Fails:
    """An attribute that fails when it is looked at."""

    def __get__(self, *_: object) -> Any:
        raise RuntimeError("on fire")


@pytest.mark.parametrize(
    ("part", "value", "complaint"),
    [
        ("traffic", None, "cannot be used: its traffic is not a Traffic"),
        ("criteria", {"max_lag": 2}, "cannot be used: its criteria is not a Criteria"),
        ("conventions", {"port": 7000}, "cannot be used: its conventions is not a Conventions"),
        ("conventions", Fails(), "cannot be loaded: RuntimeError: on fire"),
        ("ask", Fails(), "cannot be loaded: RuntimeError: on fire"),
    ],
)
def test_a_kind_with_a_wrong_part_is_unusable_under_the_strictest_policy(
    installed: Any, monkeypatch: pytest.MonkeyPatch, part: str, value: object, complaint: str
) -> None:
    module = ModuleType("odd_package")
    module.__dict__["Odd"] = type("Odd", (Http,), {"kind": "odd", part: value})
    monkeypatch.setitem(sys.modules, "odd_package", module)
    installed(a_point("iri", "nodegate.chains.iri:Iri"), a_point("odd", "odd_package:Odd"))
    assert protocols.faults() == (f"the node kind 'odd' of the package odd_package {complaint}",)
    assert protocols.conventions_of("odd").guarded
    assert protocols.adapters()["iri"].kind == "iri"


def test_a_kind_under_another_name_is_not_taken(installed: Any) -> None:
    installed(a_point("odd", "nodegate.chains.iri:Iri"))
    assert protocols.faults() == ("the package nodegate.chains.iri provides 'iri' under the name 'odd'",)


def test_two_packages_cannot_claim_one_kind(installed: Any) -> None:
    installed(a_point("iri", "nodegate.chains.iri:Iri"), a_point("iri", "nodegate.chains.evm:Evm"))
    assert isinstance(protocols.adapters()["iri"], BrokenKind)
    (fault,) = protocols.faults()
    assert "nodegate.chains.evm and nodegate.chains.iri both provide the node kind 'iri'" in fault


@pytest.mark.parametrize("kind", ["iri", "evm", "hornet", "http", "rebased"])
def test_every_option_of_a_kind_is_documented(kind: str) -> None:
    page = (Path(__file__).parents[3] / "docs" / "reference/node-kinds.md").read_text()
    section = page.split(f"\n## {kind}\n")[1].split("\n## ")[0]
    unknown = Node(id="n", url="http://192.0.2.1", kind=kind, options={"no-such": 1})
    (fault,) = protocols.adapter_of(kind).faults(unknown)
    names = fault.split("known are ")[1].split(", ")
    assert len(names) >= 2
    assert [name for name in names if f"| `{name}` |" not in section] == []


def test_a_failing_kind_has_no_single_probe_request_and_others_use_their_first() -> None:
    node = Node(id="n", url="http://192.0.2.1", kind="http")
    failing = type("Failing", (Http,), {"ask": lambda *_: 1 / 0})()
    assert protocols.single_question(failing, node) is None
    assert protocols.typical_request("evm").calls == 1
    assert b"eth_chainId" in protocols.typical_request("evm").body
