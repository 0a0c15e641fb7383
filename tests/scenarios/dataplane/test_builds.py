"""A build of HAProxy is tried before it serves, and what it lacks is turned off and reported."""

from __future__ import annotations

import os
import re
import tempfile
from pathlib import Path

import pytest

from nodegate.common.errors import Unsafe
from nodegate.haproxy.contract.internals import COSTS, Internal
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime.binary import find_haproxy, inspect_binary
from nodegate.haproxy.runtime.internals import scratch, trial
from support.dataplane.builds import altered, labelled, without_symbol
from support.dataplane.dataplane_support import Rig, server
from support.dataplane.haproxies import ALL_VERSIONS, haproxy
from support.gateway import QUICK, Gateway, quick_lab, run, served_by
from support.packages.checkout import ROOT

pytestmark = pytest.mark.scenario

INTERNALS = library.FILE.with_name("internals")
USERS_OF_SYMBOLS = {
    "converters.zig": Internal.CONVERTERS,
    "half_close.zig": Internal.HALF_CLOSE,
    "ack_timeout.zig": Internal.ACK_TIMEOUT,
    "slots.zig": Internal.SLOTS,
}
SYMBOLS = {
    symbol: USERS_OF_SYMBOLS[file.name]
    for file in sorted(INTERNALS.glob("*.zig"))
    for fields in re.findall(r"const Symbols = struct \{(.*?)\};", file.read_text(), re.DOTALL)
    for symbol in re.findall(r"(\w+): \*const", fields)
}


@pytest.fixture(autouse=True)
def _nothing_tried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "_record_files", lambda _: iter([tmp_path / "trials" / trial.RECORDS]))


@pytest.mark.parametrize("name", ALL_VERSIONS)
def test_the_usual_builds_lack_nothing(name: str) -> None:
    binary = inspect_binary(haproxy(name))
    assert (binary.shortcomings, binary.internals) == ([], set(Internal))


@pytest.mark.parametrize("symbol", SYMBOLS)
def test_a_missing_symbol_costs_only_its_feature(tmp_path: Path, symbol: str) -> None:
    assert inspect_binary(without_symbol(tmp_path, symbol)).lacking == {SYMBOLS[symbol]}


@pytest.mark.parametrize(
    ("old", "new", "lacking"),
    [
        ("2.8.25-", "2.9.25-", Internal.HALF_CLOSE),  # its offsets are unknown
        ("2.8.25-", "3.0.25-", Internal.HALF_CLOSE),  # its offsets are wrong
        ("sc1_get_gpt0\0", "sc1_get_gptX\0", Internal.CONVERTERS),
        ("conn_retries=", "conn_retriez=", Internal.STREAMS),
        (" .nbst=", " .nbsX=", Internal.DESCRIPTORS),
        ("path-strip-dotdot\0", "path-strip-dotdoX\0", Internal.NORMALIZE_URI),
    ],
)
def test_a_changed_interface_costs_only_its_feature(
    tmp_path: Path, old: str, new: str, lacking: Internal
) -> None:
    assert inspect_binary(altered(tmp_path, old, new)).lacking == {lacking}


@pytest.mark.parametrize(
    ("symbol", "name", "is_usable"),
    [
        ("lua_pushcclosure", "lua-api", False),  # this one crashes
        ("internal.htx.free", "buffers", False),
        ("process_srv_queue", "slots", True),
    ],
)
def test_an_unsafe_build_is_passed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, symbol: str, name: str, *, is_usable: bool
) -> None:
    program = without_symbol(tmp_path, symbol)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{haproxy('wheel').parent}")
    chosen = find_haproxy()
    assert chosen.bundled
    (reason,) = chosen.passed_over
    assert f"{program} is HAProxy {chosen.version}, in a build that lacks `{name}`" in reason
    if is_usable:
        assert find_haproxy(program).path == program
    else:
        with pytest.raises(Unsafe, match=name):
            find_haproxy(program)


def test_a_result_is_kept_but_a_trial_that_is_cut_short_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = labelled(tmp_path, "2.9")
    with monkeypatch.context() as busy:
        busy.setattr(scratch, "TIMEOUT", 1e-6)
        binary = inspect_binary(program)
        assert (binary.untried, binary.internals) == ("the machine is too busy", set())
    assert inspect_binary(program).lacking == {Internal.HALF_CLOSE}
    monkeypatch.setattr(scratch, "TIMEOUT", 1e-6)
    assert inspect_binary(program).lacking == {Internal.HALF_CLOSE}


def test_a_trial_needs_no_folder_for_temporary_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", "/nonexistent")
    assert inspect_binary(haproxy("wheel"), tmp_path).internals == set(Internal)


def test_the_manual_lists_each_internal() -> None:
    page = (ROOT / "docs/decisions/haproxy-internals.md").read_text()
    assert re.findall(r"^\| `([a-z-]+)` \|", page, re.MULTILINE) == list(Internal)
    assert [symbol for symbol in SYMBOLS if f"`{symbol}`" not in page] == []


async def test_a_gateway_serves_without_a_feature_and_says_what_that_costs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    without_symbol(tmp_path, "vars_get_by_name")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    cost = f"lacks `converters`, so {COSTS[Internal.CONVERTERS]}"
    assert f"this HAProxy {cost}" in (await run("version")).out
    async with quick_lab() as lab, Gateway(await lab.start(1), toml=QUICK) as gateway:
        await gateway.until_serving("iri-1")
        async with gateway.load() as stream:
            await served_by(stream, "iri-1")
        assert cost in gateway.log
        assert any(cost in note for note in (await gateway.cli("status", "--json")).json["notes"])


async def test_a_reload_tries_the_binary_that_has_replaced_the_running_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    labelled(tmp_path, "2.8")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    async with Rig() as rig:
        await rig.add(server(await rig.node("n")))
        worker = (await rig.driver.running()).pid

        labelled(tmp_path, "2.7")
        await rig.driver.check_binary()
        (note,) = rig.driver.notes()
        assert re.search(
            r"2\.8\.25\S* keeps running, but cannot be reloaded: .* too old.* restart HAProxy", note
        )
        (error,) = await rig.reload()
        assert note in error
        assert (await rig.driver.running()).pid == worker

        labelled(tmp_path, "2.9")
        await rig.driver.check_binary()
        assert await rig.reload() == ()
        await rig.driver.running()
        (note,) = rig.driver.notes()
        assert re.match(r"HAProxy 2\.9\.25\S* lacks `half-close`", note)
        async with rig.client() as client:
            assert (await client.send()).status == 200


async def test_a_version_that_somebody_else_loads_gets_internals_only_after_its_trial(tmp_path: Path) -> None:
    program = labelled(tmp_path, "2.8")
    async with Rig({"gateway": {"haproxy": str(program)}}) as rig:
        altered(tmp_path, "2.8.25-", "2.8.26-")
        await rig.driver._process.reload()
        await rig.driver.running()
        assert "has not been tried yet" in rig.driver.notes()[0]
        await rig.driver.check_binary()
        assert rig.driver.force_reload
        assert await rig.reload() == ()
        await rig.driver.running()
        await rig.driver.check_binary()
        assert (rig.driver.notes(), rig.driver.force_reload) == ((), False)
