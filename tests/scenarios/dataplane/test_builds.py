"""A build of HAProxy is tried before it serves, and passed over if it fails."""

from __future__ import annotations

import os
import re
import tempfile
from pathlib import Path

import psutil
import pytest

from nodegate.errors import Refused, Unsafe
from nodegate.haproxy.config.backend.servers import NO_OPENSSL
from nodegate.haproxy.guard import library
from nodegate.haproxy.runtime import binary as binaries
from nodegate.haproxy.runtime.binary import find_haproxy, inspect_binary
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.internals import scratch, trial
from nodegate.haproxy.runtime.internals.exercises import EXERCISES
from nodegate.model import ChangeKind
from nodegate.settings.sections import Settings
from support.dataplane.builds import altered, labelled, without_symbol
from support.dataplane.dataplane_support import Rig, server
from support.dataplane.haproxies import ALL_VERSIONS, haproxy
from support.packages.checkout import ROOT

pytestmark = pytest.mark.scenario

INTERNALS = library.FILE.with_name("internals")
SYMBOLS = {
    symbol: file.stem.replace("_", "-")
    for file in sorted(INTERNALS.glob("*.zig"))
    for fields in re.findall(r"const Symbols = struct \{(.*?)\};", file.read_text(), re.DOTALL)
    for symbol in re.findall(r"(\w+): \*const", fields)
}


@pytest.fixture(autouse=True)
def _nothing_tried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trial, "_own_folders", lambda _: iter([tmp_path / "trials"]))


@pytest.mark.parametrize("name", ALL_VERSIONS)
def test_the_usual_builds_pass(name: str, tmp_path: Path) -> None:
    inspect_binary(haproxy(name))
    assert len(list((tmp_path / "trials" / trial.PASSED).iterdir())) == 1


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        *(
            (f"{symbol}\0", f"{symbol[:-1]}X\0", f"lacks the interface `{name}`")
            for symbol, name in SYMBOLS.items()
        ),
        ("2.8.25-", "3.0.25-", ""),  # the offsets of its structs are wrong
        ("lua_pushcclosure\0", "lua_pushcclosurX\0", "HAProxy exited"),
        ("internal.htx.free\0", "internal.htx.freX\0", "internal.htx.free"),
        ("sc1_get_gpt0\0", "sc1_get_gptX\0", "`converters`"),
        ("conn_retries=", "conn_retriez=", "`streams`"),
        (" .nbst=", " .nbsX=", "`descriptors`"),
        ("path-strip-dotdot\0", "path-strip-dotdoX\0", "normalize-uri"),
        ("regsub\0", "regsuX\0", "to accept a gateway's configuration"),
    ],
)
def test_a_build_that_fails_its_trial_is_passed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old: str, new: str, reason: str
) -> None:
    program = altered(tmp_path, old, new)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{haproxy('wheel').parent}")
    monkeypatch.setattr(trial, "ATTEMPTS", 1)
    chosen = find_haproxy()
    assert chosen.bundled
    (said,) = chosen.passed_over
    assert re.match(f"{program} is HAProxy .*, in a build that fails nodegate's trial: .*{reason}", said)


def test_a_build_that_fails_is_refused_even_if_the_operator_names_it(tmp_path: Path) -> None:
    with pytest.raises(Unsafe, match=r"`slots`.*leave gateway\.haproxy empty"):
        find_haproxy(without_symbol(tmp_path, "process_srv_queue"))


def test_a_busy_machine_uses_a_build_that_has_passed_or_the_bundled_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = labelled(tmp_path, "2.8.26")
    with monkeypatch.context() as busy:
        busy.setattr(scratch, "TIMEOUT", 1e-6)
        with pytest.raises(Unsafe, match="could not be tried: the machine is too busy"):
            inspect_binary(program)
        assert inspect_binary(haproxy("wheel")).bundled
    inspect_binary(program)
    monkeypatch.setattr(scratch, "TIMEOUT", 1e-6)
    assert inspect_binary(program).path == program


def test_a_trial_needs_no_folder_for_temporary_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = labelled(tmp_path, "2.8.26")
    monkeypatch.setattr(tempfile, "tempdir", "/nonexistent")
    assert inspect_binary(program, tmp_path).path == program


def test_the_manual_lists_each_internal() -> None:
    page = (ROOT / "docs/decisions/haproxy-internals.md").read_text()
    assert re.findall(r"^\| `([a-z-]+)` \|", page, re.MULTILINE) == list(EXERCISES)
    assert [symbol for symbol in SYMBOLS if f"`{symbol}`" not in page] == []


async def test_a_reload_tries_the_binary_that_has_replaced_the_running_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    labelled(tmp_path, "2.8.25")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    async with Rig() as rig:
        await rig.add(server(await rig.node("n")))
        worker = (await rig.driver.running()).pid

        without_symbol(tmp_path, "vars_get_by_name")
        await rig.driver.check_binary()
        (note,) = rig.driver.notes()
        assert re.search(
            r"2\.8\.25\S* keeps running, but cannot be reloaded: .*`converters`.* restart HAProxy", note
        )
        (error,) = await rig.reload()
        assert "keeps running, but cannot be reloaded" in error
        with pytest.raises(Refused, match="`converters`"):
            await rig.driver._process.reload()  # as somebody else may do
        assert (await rig.driver.running()).pid == worker

        labelled(tmp_path, "2.8.26")
        await rig.driver.check_binary()
        assert await rig.reload() == ()
        assert (await rig.driver.running()).pid != worker
        assert rig.driver.notes() == ()
        async with rig.client() as client:
            assert (await client.send()).status == 200


async def test_the_bundled_haproxy_runs_with_the_systems_openssl() -> None:
    async with Rig({"gateway": {"haproxy": haproxy("wheel")}}) as rig:
        loaded = psutil.Process((await rig.driver.running()).pid).memory_maps()
        openssl = [each.path for each in loaded if re.search(r"/lib(ssl|crypto)\.so", each.path)]
        assert len(openssl) == 2
        assert not any(map(binaries.is_bundled, openssl))


async def test_without_the_systems_openssl_the_bundled_haproxy_serves_only_plain_http(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, new_certificate
) -> None:
    monkeypatch.setattr(binaries, "LIBRARY_FOLDERS", ())
    bundled = {"haproxy": haproxy("wheel")}
    async with Rig({"gateway": bundled}) as rig:
        await rig.add(server(await rig.node("plain")))
        (error,) = await rig.do(ChangeKind.ADD, server(await rig.node("far"), tls=True, verify=False))
        assert NO_OPENSSL in error
        async with rig.client() as client:
            assert (await client.send()).status == 200
    (tmp_path / "gateway.pem").write_bytes(new_certificate("one"))
    settings = Settings.model_validate({"gateway": bundled | {"tls_certificate": tmp_path / "gateway.pem"}})
    with pytest.raises(Unsafe, match="apt install libssl3"):
        HaproxyDriver(settings, tmp_path)
