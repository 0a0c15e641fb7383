from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import replace
from datetime import date
from pathlib import Path

import pytest

from nodegate.cli.version import version as print_version
from nodegate.errors import Unsafe
from nodegate.haproxy.runtime import binary as binaries
from nodegate.haproxy.runtime.binary import find_haproxy

GOOD = "HAProxy version 2.8.1-dev 2023/01/01 - https://haproxy.org/\nFeature list : +LUA +OPENSSL +PCRE2 +PROMEX -QUIC\n"


@pytest.fixture(autouse=True)
def _without_trials(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests' programs only print a report."""
    monkeypatch.setattr(binaries, "try_once", lambda _: None)


def script(path: Path, text: str) -> Path:
    """An executable that prints `text` whatever its arguments."""
    path.write_text(f"#!/bin/sh\n/bin/cat <<'END'\n{text}\nEND\n")
    path.chmod(0o755)
    return path


def test_the_installed_haproxy_is_found_and_starts() -> None:
    binary = find_haproxy()
    assert tuple(map(int, binary.version.split("-")[0].split(".")[:2])) >= (2, 8)
    said = subprocess.run([binary.path, "-v"], env=binary.full_environment(), capture_output=True, check=True)
    assert binary.version.encode() in said.stdout


def test_a_chosen_haproxy_is_used_without_the_wheels_libraries(tmp_path: Path) -> None:
    binary = find_haproxy(script(tmp_path / "haproxy", GOOD))
    assert (binary.version, binary.environment) == ("2.8.1-dev", {})


@pytest.mark.parametrize(
    "version", ["1.8.30", "2.6.12-1+deb12u1", "2.9.1", "3.1.4", "3.3.0", "3.6.0", "3.20.0"]
)
def test_only_the_long_term_lines_are_accepted(tmp_path: Path, version: str) -> None:
    path = script(tmp_path / "haproxy", GOOD.replace("2.8.1-dev", version))
    with pytest.raises(Unsafe) as caught:
        find_haproxy(path)
    assert f"{path} is HAProxy {version}, but nodegate needs 2.8, 3.0, 3.2 or 3.4" in str(caught.value)


@pytest.mark.parametrize(
    ("lacking", "words"),
    [
        (("+PROMEX",), "built without its Prometheus exporter, which nodegate needs"),
        (("+PCRE2",), "built without PCRE, which nodegate needs"),
        (("+LUA",), "built without Lua, which nodegate needs"),
        (("+LUA", "+OPENSSL"), "built without Lua and TLS, which nodegate needs"),
    ],
)
def test_one_that_was_built_without_what_is_needed_is_refused(
    tmp_path: Path, lacking: tuple[str, ...], words: str
) -> None:
    said = GOOD
    for option in lacking:
        said = said.replace(option, option.replace("+", "-"))
    with pytest.raises(Unsafe, match=words):
        find_haproxy(script(tmp_path / "haproxy", said))


def test_a_binary_that_is_not_haproxy_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Unsafe, match="does not report an HAProxy version"):
        find_haproxy(script(tmp_path / "other", "nginx version: nginx/1.22"))
    with pytest.raises(Unsafe, match=r"gateway\.haproxy"):
        find_haproxy(tmp_path / "missing")
    (tmp_path / "plain").write_text("")
    with pytest.raises(Unsafe, match="Permission denied"):
        find_haproxy(tmp_path / "plain")


def on_the_system(folder: Path, monkeypatch: pytest.MonkeyPatch, *reports: str) -> list[Path]:
    """The system's only HAProxies, in the order of PATH."""
    folders = [folder / str(number) for number in range(len(reports))]
    for each in folders:
        each.mkdir()
    monkeypatch.setenv("PATH", os.pathsep.join(map(str, folders)))
    monkeypatch.setattr(binaries, "SYSTEM_PATH", ())
    return [script(each / "haproxy", report) for each, report in zip(folders, reports, strict=True)]


def report_of(version: str) -> str:
    return GOOD.replace("2.8.1-dev", version)


@pytest.mark.parametrize("version", ["2.8.5-1ubuntu3.4", "3.0.11-1+deb13u4", "3.2.19", "3.4.12-1"])
@pytest.mark.parametrize("in_path", [True, False], ids=["in PATH", "in sbin"])
def test_the_systems_haproxy_comes_first_if_it_is_fit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, in_path: bool
) -> None:
    other = script(tmp_path / "haproxy", report_of(version))
    monkeypatch.setenv("PATH", str(tmp_path) if in_path else "")
    monkeypatch.setattr(binaries, "SYSTEM_PATH", () if in_path else (str(tmp_path),))
    found = find_haproxy()
    assert (found.path, found.passed_over) == (other, ())


@pytest.mark.parametrize(
    ("report", "reason"),
    [
        (report_of("2.6.99"), "is HAProxy 2.6.99, but nodegate needs 2.8, 3.0, 3.2 or 3.4"),
        (
            report_of("3.2.1").replace("+LUA", "-LUA"),
            "is HAProxy 3.2.1, built without Lua, which nodegate needs",
        ),
        ("nginx version: nginx/1.22", "does not report an HAProxy version"),
    ],
    ids=["old", "no Lua", "no HAProxy"],
)
def test_version_says_why_the_systems_haproxy_was_passed_over(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    report: str,
    reason: str,
) -> None:
    (other,) = on_the_system(tmp_path, monkeypatch, report)
    (tmp_path / "link").symlink_to(other.parent)
    monkeypatch.setattr(binaries, "SYSTEM_PATH", (str(tmp_path / "link"),))
    assert find_haproxy().path == binaries.bundled_path()
    print_version()
    assert capsys.readouterr().out.splitlines()[3:] == [f"passed over: {other} {reason}"]
    print_version(as_json=True)
    assert json.loads(capsys.readouterr().out)["haproxy_passed_over"] == [f"{other} {reason}"]


def test_without_a_fit_haproxy_each_reason_is_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(binaries, "bundled_path", lambda: None)
    *unfit, fit = on_the_system(tmp_path, monkeypatch, *map(report_of, ("2.6.0", "3.5.0", "3.0.1")))
    assert (find_haproxy().path, len(find_haproxy().passed_over)) == (fit, 2)

    fit.unlink()
    with pytest.raises(Unsafe, match=r"no HAProxy found: .* 2\.6\.0.* 3\.5\.0"):
        find_haproxy()
    print_version()
    summary, *reasons = capsys.readouterr().out.splitlines()[2:]
    assert summary == "haproxy not found"
    assert [reason.split()[2] for reason in reasons] == list(map(str, unfit))


def test_a_service_that_may_not_compile_keeps_the_bundled_haproxy(tmp_path: Path) -> None:
    """The units of earlier releases have MemoryDenyWriteExecute, under which Debian's build refuses every configuration."""
    jit = script(tmp_path / "haproxy", GOOD.replace("+LUA", "+LUA +PCRE2_JIT"))
    program = (
        "import ctypes, sys; from nodegate.haproxy.runtime import binary; binary.try_once = lambda _: None; "
        "find_haproxy = binary.find_haproxy; print(find_haproxy().path); "
        "ctypes.CDLL(None).prctl(65, 1, 0, 0, 0) and sys.exit(); print(find_haproxy().path)"  # PR_SET_MDWE
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=True,
    )
    free, *confined = done.stdout.split()
    assert free == str(jit)
    if not confined:
        pytest.skip("needs Linux 6.3")
    assert confined == [str(binaries.bundled_path())]


def test_an_old_release_says_its_age_and_where_its_bugs_are_listed(tmp_path: Path) -> None:
    said = GOOD.replace("Feature", "Known bugs: http://www.haproxy.org/bugs/bugs-2.8.1.html\nFeature")
    binary = find_haproxy(script(tmp_path / "haproxy", said))
    assert binary.age_warning(date(2023, 3, 1)) is None
    assert binary.age_warning(date(2023, 5, 1)) == (
        "HAProxy 2.8.1-dev was released on 2023-01-01, is 120 days old, and lacks all fixes since "
        f"(http://www.haproxy.org/bugs/bugs-2.8.1.html). Upgrade {binary.path}; then restart HAProxy"
    )
    assert "apt install haproxy" in str(replace(binary, bundled=True).age_warning(date(2023, 5, 1)))


@pytest.mark.parametrize("manager", ["dpkg-query", "rpm"])
def test_only_a_build_that_no_package_owns_is_judged_by_its_age(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, manager: str
) -> None:
    monkeypatch.setattr(binaries, "_PACKAGE_PREFIX", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    haproxy = script(tmp_path / "haproxy", GOOD)
    query = script(tmp_path / manager, "haproxy")
    assert find_haproxy(haproxy).age_warning(date(2024, 1, 1)) is None
    query.write_text("#!/bin/sh\nexit 1\n")
    assert "365 days old" in str(find_haproxy(haproxy).age_warning(date(2024, 1, 1)))
