"""What services may run. Installing them is tried on a whole host: tests/scenarios/packaging/test_install.py."""

from __future__ import annotations

import getpass
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from nodegate.errors import BadDocument, Conflict, NotFound, Refused, Unavailable, Unsafe
from nodegate.host import packages, services
from nodegate.host.services import closed_to, copy_environment, install
from nodegate.host.survey import Survey
from nodegate.render import Rendered


@pytest.fixture
def program() -> Iterator[Path]:
    """One that everybody may run, in a directory that is open to all, as those of pytest are not."""
    folder = Path(tempfile.mkdtemp())
    program = folder / "home/bin/nodegate"
    program.parent.mkdir(parents=True)
    program.touch()
    for path in (folder, folder / "home", program.parent, program):
        path.chmod(0o755)
    yield program
    shutil.rmtree(folder)


def test_a_program_is_closed_to_others_by_the_outermost_directory_that_is(program: Path) -> None:
    home = program.parents[1]
    assert closed_to("nobody", program) is None
    program.parent.chmod(0o700)
    home.chmod(0o750)
    assert closed_to("nobody", program) == home
    assert closed_to("not-there-yet", program) == home
    assert closed_to(getpass.getuser(), program) is None


def test_a_program_is_closed_where_a_link_leads_out_of_reach(program: Path) -> None:
    link = program.parents[2] / "nodegate"
    link.symlink_to(program)
    assert closed_to("nobody", link) is None
    program.parent.chmod(0o700)
    assert closed_to("nobody", link) == program.parent


def test_the_permissions_of_a_program_that_is_missing_locally_are_not_checked(program: Path) -> None:
    assert closed_to("nobody", program.with_name("missing")) is None


def test_installing_without_root_fails_with_the_full_sudo_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    with pytest.raises(Refused, match=r"this needs root: sudo /\S*nodegate install 'my gate.toml'$"):
        install(Path("my gate.toml"), replace=False, report=print)


def test_without_a_configuration_nothing_is_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(services, "SYSTEMD", tmp_path)
    monkeypatch.setattr(services, "CONFIG", tmp_path / "nodegate.toml")
    with pytest.raises(NotFound, match="name the file that `nodegate init` has written"):
        install(None, replace=False, report=print)


@pytest.mark.parametrize(
    ("names", "advice"),
    [
        (("python3.9", "python3.13", "python3.13-config"), r"--python \S+/python3\.13 "),
        (("python3.10",), "UV_PYTHON_INSTALL_DIR=/opt/python uv tool install"),
    ],
    ids=["Debian 13", "Ubuntu 22.04"],
)
def test_services_are_not_set_up_with_a_python_from_a_home_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: tuple[str, ...], advice: str
) -> None:
    """uv keeps the Pythons that it downloads there. The directory may be open to all, but the sandbox hides it."""
    monkeypatch.setattr(services, "own_program", lambda: Path("/home/ops/.local/bin/nodegate"))
    monkeypatch.setattr(sys, "executable", "/home/ops/.local/share/uv/python/cpython-3.13/bin/python3")
    monkeypatch.setattr(services, "SYSTEM_PROGRAMS", tmp_path)
    for name in names:
        (tmp_path / name).touch()
    with pytest.raises(Unsafe, match=rf"(?s)may not run /home/ops/\S+/python3: .*{advice}"):
        services._runnable_program(print)


def test_an_installation_that_the_services_run_in_place_is_compiled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = Path("/opt/tools/bin/nodegate")
    (tmp_path / "library.py").touch()
    monkeypatch.setattr(services, "own_program", lambda: program)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", sys.dont_write_bytecode)
    monkeypatch.setattr(services, "sysconfig", SimpleNamespace(get_path=lambda _: str(tmp_path)))
    monkeypatch.setattr(services, "closed_to", lambda *_: None)
    assert services._runnable_program(print) == program
    assert list(tmp_path.glob("__pycache__/library.*.pyc"))


def test_a_copy_runs_without_what_it_was_made_from(tmp_path: Path) -> None:
    packages = tmp_path / "packages"
    place = tmp_path / "nodegate"
    for path in (packages, place):
        path.mkdir()
    (packages / "pipx_shared.pth").write_text("/home/ops/shared")
    (packages / "library.py").touch()
    (place / "former").touch()
    assert copy_environment(packages, place) == tmp_path / "nodegate.kept-1"
    assert copy_environment(packages, place) is None
    there = {path.name for path in place.glob("lib/python*/site-packages/*")}
    assert there == {"library.py", "__pycache__", "nodegate"}
    assert (place / "bin/nodegate").read_text().startswith(f"#!{place}/bin/python\n")
    assert {path.name for path in tmp_path.glob("*nodegate*")} == {"nodegate", "nodegate.kept-1"}
    assert (tmp_path / "nodegate.kept-1/former").exists()
    assert not (place / "former").exists()

    shutil.rmtree(packages)
    with pytest.raises(Unavailable, match="cannot be copied"):
        copy_environment(packages, place)
    assert (place / "bin/nodegate").exists(), "the former one stays"


def ready(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A host with systemd, whose /etc/nodegate is `folder`; its commands are written down and not run."""
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(services, "SYSTEMD", folder)
    monkeypatch.setattr(services, "CONFIG", folder / "etc/nodegate.toml")
    monkeypatch.setattr(services, "SERVICE_STATE", folder / "state")
    monkeypatch.setattr(services, "Survey", lambda: Survey(folder))
    monkeypatch.setattr(services, "taken_addresses", lambda *_: ())
    (folder / "etc").mkdir()
    return folder / "etc/nodegate.toml"


def test_without_systemd_the_error_suggests_nodegate_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(services, "SYSTEMD", Path("/not/there"))
    with pytest.raises(Unavailable, match="`nodegate up` runs nodegate and its HAProxy without it"):
        install(None, replace=False, report=print)


def test_a_different_configuration_is_not_overwritten_and_an_identical_one_is_accepted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    there = ready(tmp_path, monkeypatch)
    given = tmp_path / "mine.toml"
    monkeypatch.setattr(services, "_runnable_program", lambda say: sys.exit("it goes on"))
    given.write_text("[gateway]\n")
    for text, replace, goes_on in (
        ("[gateway]\n", False, True),
        ("# mine\n", True, True),
        ("# mine\n", False, False),
    ):
        there.write_text(text)
        with pytest.raises(
            SystemExit if goes_on else Conflict, match="it goes on" if goes_on else "add --force"
        ):
            install(given, replace=replace, report=print)


def test_a_unit_is_written_once_and_another_command_of_that_name_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = Rendered(path="x", install=str(tmp_path / "a/x"), text="text\n", mode=0o640)
    assert (services._write(unit, print), services._write(unit, print)) == (True, False)
    assert (tmp_path / "a/x").stat().st_mode & 0o777 == 0o640
    command = tmp_path / "nodegate"
    said = list[str]()
    monkeypatch.setattr(services, "COMMAND", str(command))
    services._write_command(Path("/opt/a"), said.append)
    services._write_command(Path("/opt/b"), said.append)
    assert "exec /opt/b" in command.read_text()
    assert said == [f"{command} is kept as {command}.kept-1"]
    command.write_text("#!/bin/sh\necho mine\n")
    services._write_command(Path("/opt/b"), said.append)
    assert command.read_text().endswith("echo mine\n")
    assert "is another one" in said[1]


def test_each_replaced_file_is_kept_with_its_permissions_and_links_are_not_followed(tmp_path: Path) -> None:
    path = tmp_path / "unit"
    unit = Rendered(path="unit", install=str(path), text="new")
    path.write_bytes(b"secret \xff")
    path.chmod(0o600)
    services._write(unit, print)
    path.unlink()
    path.symlink_to("unit.kept-1")
    services._write(unit, print)
    assert path.read_text() == "new"
    assert (tmp_path / "unit.kept-1").read_bytes() == b"secret \xff"
    assert (tmp_path / "unit.kept-1").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "unit.kept-2").readlink() == Path("unit.kept-1")


def test_a_configuration_error_of_the_services_is_passed_on_unchanged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def answers(code: int, text: str) -> None:
        done = SimpleNamespace(returncode=code, stdout=text, stderr="no such user")
        monkeypatch.setattr(services.subprocess, "run", lambda *_, **__: done)

    answers(0, "")
    services._check(Path("/opt/a"))
    answers(1, '{"faults": [{"file": "x.toml", "line": 3, "key": "gateway", "message": "is odd"}]}')
    with pytest.raises(BadDocument, match=r"x\.toml:3: gateway: is odd"):
        services._check(Path("/opt/a"))
    answers(1, "")
    with pytest.raises(Unavailable, match="no such user"):
        services._check(Path("/opt/a"))


@pytest.mark.parametrize(
    ("candidate", "is_installed"),
    [
        ("2.4.24-0ubuntu0.22.04.2", False),
        ("2.6.12-1+deb12u3", False),
        ("2.8.5-1ubuntu3.4", True),
        ("3.0.11-1+deb13u1", True),
        ("1:3.2.9-1ppa1~noble", True),
        ("3.5.0-1", False),
        ("(none)", False),
    ],
)
def test_the_systems_haproxy_is_installed_wherever_apt_offers_an_accepted_version(
    monkeypatch: pytest.MonkeyPatch, candidate: str, *, is_installed: bool
) -> None:
    commands = []

    def run(*command: str) -> str:
        commands.append(command)
        return f"haproxy:\n  Installed: (none)\n  Candidate: {candidate}\n" if "policy" in command else ""

    monkeypatch.setattr(packages, "run", run)
    monkeypatch.setattr(packages, "unit_property", lambda *_: "")
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    monkeypatch.setattr(Survey, "has_unit", lambda *_: False)
    packages.install_haproxy(print)
    assert any("install" in command for command in commands) == is_installed
