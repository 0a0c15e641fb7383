"""systemd's units: taken by systemd itself, and shut in as far as it measures."""

from __future__ import annotations

import re
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.render.systemd import Host, render_systemd
from nodegate.settings.sections import GatewaySettings
from support.daemon.forked import run_forked
from support.packages import needs_program

HOST = Host(program=shutil.which("true") or "/bin/true")
ODD_COMMAND = 'fix "$HOME" 100%\n'
EXPOSURE = 2.0
"""systemd's measure, 0 to 10: most services of a distribution have 9, 2 is "OK"."""

needs_analyze = needs_program("systemd-analyze")


def units(host: Host, folder: Path) -> dict[str, Path]:
    found = {}
    for file in render_systemd(host):
        (folder / file.path).parent.mkdir(exist_ok=True)
        (folder / file.path).write_text(file.text)
        found[file.path] = folder / file.path
    return found


def analyze(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["systemd-analyze", *arguments], capture_output=True, text=True, check=False)


@needs_analyze
@pytest.mark.parametrize(
    "host",
    [
        HOST,
        replace(HOST, low_ports=True, own_haproxy=False, maxconn=100_000),
        replace(HOST, repair=ODD_COMMAND),
    ],
)
def test_systemd_takes_both_units(host: Host, tmp_path: Path) -> None:
    paths = units(host, tmp_path)
    result = analyze(
        "verify", "--man=no", *(path for name, path in paths.items() if name.endswith(".service"))
    )
    about = [line for line in result.stderr.splitlines() if "nodegate" in line]
    assert (result.returncode, about) == (0, [])


@needs_analyze
def test_a_unit_that_is_none_would_be_noticed(tmp_path: Path) -> None:
    unit = units(HOST, tmp_path)["nodegate.service"]
    unit.write_text(unit.read_text().replace("ProtectProc=invisible", "ProtectProc=maybe"))
    assert "nodegate.service:28: Failed to parse" in analyze("verify", "--man=no", unit).stderr


@needs_analyze
@pytest.mark.parametrize("name", ["nodegate.service", "nodegate-haproxy.service"])
def test_both_are_shut_in(name: str, tmp_path: Path) -> None:
    unit = units(replace(HOST, low_ports=True, own_haproxy=False), tmp_path)[name]
    result = analyze("security", "--offline=true", "--no-pager", unit)
    exposure = re.search(r"exposure level for \S+: ([0-9.]+)", result.stdout)
    assert exposure is not None, result.stderr
    assert float(exposure[1]) <= EXPOSURE


def text_of(name: str, host: Host = HOST) -> str:
    return next(file.text for file in render_systemd(host) if file.path == name)


def test_both_may_compile_patterns_unless_the_bundled_haproxy_is_used() -> None:
    """nodegate's unit too: it has HAProxy check each new configuration."""
    for name in ("nodegate.service", "nodegate-haproxy.service"):
        assert "MemoryDenyWriteExecute=yes" in text_of(name)
        assert "MemoryDenyWriteExecute" not in text_of(name, replace(HOST, own_haproxy=False))
        assert "MemoryDenyWriteExecute=no" in text_of(f"{name}.d/jit.conf", replace(HOST, jit=True))
        assert text_of(name, replace(HOST, jit=True)) == text_of(name), "a changed unit would restart HAProxy"


@pytest.mark.parametrize("name", ["nodegate.service", "nodegate-haproxy.service"])
def test_the_repair_command_is_plain_text_in_a_drop_in(name: str) -> None:
    host = replace(HOST, repair=ODD_COMMAND)
    assert r'run: fix \"$$HOME\" 100%%\n"' in text_of(f"{name}.d/nodegate-repair.conf", host)
    assert text_of(name, host) == text_of(name), "a changed unit would restart HAProxy"


def test_haproxy_may_bind_low_ports_only_where_it_has_to() -> None:
    assert "CAP_NET_BIND_SERVICE" not in text_of("nodegate-haproxy.service")
    assert "AmbientCapabilities=CAP_NET_BIND_SERVICE" in text_of(
        "nodegate-haproxy.service", replace(HOST, low_ports=True)
    )
    assert "CAP_" not in text_of("nodegate.service", replace(HOST, low_ports=True))


def test_stopping_nodegate_does_not_stop_haproxy() -> None:
    unit = text_of("nodegate.service")
    assert "START_HAPROXY=false" in unit
    assert not re.search(r"^(Requires|BindsTo|PartOf)=", unit, re.MULTILINE)
    assert not re.search(r"^(Requires|BindsTo|PartOf)=", text_of("nodegate-haproxy.service"), re.MULTILINE)


def test_a_program_in_a_home_directory_can_still_be_read() -> None:
    assert "ProtectHome=yes" in text_of("nodegate.service")
    at_home = replace(HOST, program="/home/ops/.local/bin/nodegate")
    assert "ProtectHome=read-only" in text_of("nodegate.service", at_home)
    assert "ProtectHome=read-only" in text_of(
        "nodegate.service", replace(HOST, config="/home/ops/nodegate.toml")
    )


def test_open_files_suffice_for_the_connections() -> None:
    limit = re.search(
        r"LimitNOFILE=(\d+)", text_of("nodegate-haproxy.service", replace(HOST, maxconn=30_000))
    )
    assert limit is not None
    assert int(limit[1]) >= 2 * 30_000


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"program": "nodegate"}, "--program: 'nodegate' is not an absolute path"),
        ({"config": "/etc/a b"}, "--config: '/etc/a b'"),
        ({"program": "/tmp/nodegate"}, "--program: '/tmp/nodegate' is hidden from services"),
        ({"config": "/var/tmp/a.toml"}, "--config: '/var/tmp/a.toml' is hidden from services"),
        ({"state": "/srv/nodegate"}, "--state: '/srv/nodegate' must be below /var/lib"),
        ({"state": "/var/lib/../etc"}, "--state: '/var/lib/../etc' must be below /var/lib"),
        ({"user": "root"}, "--user: not root"),
        ({"user": "a b"}, "--user: 'a b' is not a valid user name"),
    ],
)
def test_settings_that_systemd_could_not_use_are_refused(changes: dict[str, str], words: str) -> None:
    with pytest.raises(BadDocument) as caught:
        render_systemd(replace(HOST, **changes))
    assert words in str(caught.value)


def test_ports_and_connections_are_those_of_the_settings() -> None:
    host = Host.of(
        GatewaySettings(listen=("*:443",), maxconn=9000), program=HOST.program, config="/srv/gate.toml"
    )
    unit = text_of("nodegate-haproxy.service", host)
    assert "CAP_NET_BIND_SERVICE" in unit
    assert "--config /srv/gate.toml" in unit
    assert int(re.findall(r"LimitNOFILE=(\d+)", unit)[0]) > 18_000


def test_the_command_refuses_what_its_user_may_not_read(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    for name in ("nodegate", "nodegate.toml"):
        (tmp_path / name).touch(0o755)
    options = (
        ("--program", tmp_path / "nodegate"),
        ("--program", "/missing", "--config", tmp_path / "nodegate.toml"),
    )
    for words in options:
        done = run_forked("nodegate", "render", "systemd", *words)
        assert (done.returncode, done.stdout) == (3, "")
        assert f"{words[-2]}: {words[-1]}: the user nodegate may not enter" in done.stderr


def test_a_drop_in_raises_the_open_files_so_that_an_upgrade_restarts_nothing() -> None:
    assert "LimitNOFILE=10100\n" in text_of("nodegate-haproxy.service")
    assert "LimitNOFILE=524288\n" in text_of("nodegate-haproxy.service.d/00-nodegate-open-files.conf")


def test_the_daemon_sees_an_haproxy_that_has_a_capability() -> None:
    assert "ProtectProc=default" in text_of("nodegate.service", replace(HOST, low_ports=True))
    assert "ProtectProc=invisible" in text_of("nodegate-haproxy.service", replace(HOST, low_ports=True))
