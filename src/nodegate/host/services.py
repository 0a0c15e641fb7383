"""`nodegate install`: sets up the local nodegate as systemd services, as `provision` does on remote hosts."""

from __future__ import annotations

import json
import os
import pwd
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import time
import venv
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import nodegate
from nodegate.base.documents import load
from nodegate.base.files.private import write_private
from nodegate.daemon.state import SERVICE_STATE
from nodegate.errors import (
    ORIGIN_FILE,
    BadDocument,
    Fault,
    NotFound,
    Refused,
    Unavailable,
    Unsafe,
    installer_command,
)
from nodegate.haproxy.runtime.adoption import require_adoptable
from nodegate.haproxy.runtime.binary import find_haproxy
from nodegate.host.addresses import other_gateway, taken_addresses
from nodegate.host.commands import COMMAND_ENV, run, unit_property
from nodegate.host.copies import keep_copy, move_aside
from nodegate.host.packages import install_haproxy
from nodegate.host.provision.variables import COMMAND, COMMAND_TEXT, GATEWAY
from nodegate.host.survey import (
    ADOPTED,
    LAUNCHER,
    PROVISIONED,
    REPAIR_PROGRAM,
    USER,
    Survey,
    differ,
    is_disposable,
    is_readable,
    owners_entries,
    text_of,
)
from nodegate.host.takeover import NO_ANSWERS, Answers, Obstacle, settle
from nodegate.render import Rendered
from nodegate.render.systemd import CONTROL, TRAFFIC, Host, render_systemd
from nodegate.settings.load import load_settings, relative_files
from nodegate.settings.sections import GatewaySettings

CONFIG = Path("/etc/nodegate/nodegate.toml")
HIDDEN = ("/home/", "/tmp/", "/var/tmp/")  # noqa: S108
"""Paths that sandboxed services cannot see, or have private copies of."""
SYSTEMD = Path("/run/systemd/system")
"""Exists only while systemd runs."""
SCRIPTS = Path(__file__).parent / "provision/role/roles/nodehost/files"
SYSTEM_PROGRAMS = Path("/usr/bin")
MIN_PYTHON_MINOR = 11
_PYTHON = re.compile(r"python3\.(\d+)")


def own_program() -> Path:
    beside = Path(sys.executable).with_name("nodegate")
    if beside.exists():
        return beside
    return Path(shutil.which("nodegate") or beside)


def closed_to(user: str, path: Path) -> Path | None:
    """Return `path` or the parent directory whose permissions stop `user` from running or entering `path`.

    None if `path` is accessible or missing. A user that does not exist yet gets the permissions for "others"."""
    try:
        known = pwd.getpwnam(user)
        own = known.pw_uid
        groups = set(os.getgrouplist(user, known.pw_gid))
    except KeyError:
        own = -1
        groups = set()
    for candidate in (path.absolute(), path.resolve()):
        for part in (*reversed(candidate.parents), candidate):
            try:
                facts = part.stat()
                extended = os.listxattr(part)
            except OSError:
                return None
            if facts.st_uid == own:
                shift = 6
            elif facts.st_gid in groups:
                shift = 3
            else:
                shift = 0
            needed = 0o1 if part.is_dir() else 0o5
            if facts.st_mode >> shift & needed != needed and "system.posix_acl_access" not in extended:
                return part
    return None


def begin_as_root(*arguments: str) -> None:
    """Check the preconditions for a command that changes the services; `arguments` are for the hint to use sudo.

    Raises Refused unless run as root, and Unavailable without systemd."""
    if os.geteuid() != 0:
        raise Refused(f"this needs root: {shlex.join(['sudo', str(own_program()), *arguments])}")
    disown_bytecode(Path(sys.prefix))
    if not SYSTEMD.is_dir():
        raise Unavailable("systemd does not run here; `nodegate up` runs nodegate and its HAProxy without it")


def install(
    given: Path | None,
    *,
    replace: bool,
    report: Callable[[str], None],
    answers: Answers = NO_ANSWERS,
    responds: Callable[[], bool] = lambda: True,
) -> None:
    """Install, enable and start the systemd services of nodegate and its HAProxy.

    `given` is a nodegate.toml to copy to /etc/nodegate, with the adjacent files that it names; None keeps the current
    one. `report` receives progress messages. `responds` waits for the gateway, and returns whether it has responded.

    Raises:
    - Refused unless run as root, and NotFound without a configuration;
    - Unsafe or Conflict if existing files, accounts or listeners are in the way and `answers` does not cover them;
    - Unsafe if the running HAProxy is too old for a live upgrade;
    - BadDocument if the services could not use the configuration, and Unsafe if nodegate cannot be copied;
    - Unavailable, with the last log lines, if a service does not stay up.
    """
    begin_as_root("install", *([str(given)] if given else []), *answers.options())
    require_adoptable(SERVICE_STATE, is_service=True)
    source = given or CONFIG
    if given is None and not source.exists():
        raise NotFound(f"there is no {source}: name the file that `nodegate init` has written")
    settings = load_settings(source, {}, state=SERVICE_STATE)
    files = {CONFIG.parent / name: source.parent / name for name in relative_files(load(source))}
    files = {CONFIG: source, **files}
    survey = Survey()
    prepared = list(survey.prepared())
    obstacles = [
        *prepared,
        *survey.services(),
        *(() if _runs_in_place() else survey.environment()),
        *survey.configuration(files, replace=replace),
        *other_gateway(SERVICE_STATE),
        *taken_addresses(settings, SERVICE_STATE),
    ]
    given_up = settle(obstacles, answers)

    program = _runnable_program(report)
    if settings.gateway.haproxy is None:
        install_haproxy(report)
    repair = _repair_command(program)
    host = Host.of(settings.gateway, program=str(program), jit=uses_jit(settings.gateway), repair=repair)
    user, *units = sorted(render_systemd(host), key=lambda file: "/systemd/" in file.install)
    run("systemd-sysusers", "--inline", user.text.strip())
    _copy_config(files, report)
    _check(program)
    # Stop the services being replaced only now, so that an invalid configuration leaves them running.
    _give_up(given_up, report)
    if any(each.name == str(SERVICE_STATE) and answers.adopts(each) for each in obstacles):
        note_adopted(SERVICE_STATE)
    for each in filter(answers.adopts, prepared):
        report(f"{each.name} was there already, and is used: {each.adopt}")
    changed = {file.path for file in (user, *units, _repair_program()) if _write(file, report)}
    _write_command(program, report)
    _start(changed, responds)
    report(f"{CONTROL} and {TRAFFIC} run, with {CONFIG}")


def disown_bytecode(environment: Path) -> None:
    """Give root's `__pycache__` directories in a user's installation to that user, and stop writing bytecode.

    By default, uv installs without bytecode, so Python writes it at the first import, even under sudo. The user could
    not upgrade or remove an installation that contains root-owned directories.
    """
    owner = environment.stat()
    if owner.st_uid == 0:
        return
    sys.dont_write_bytecode = True
    for folder in environment.rglob("__pycache__"):
        with suppress(OSError):
            os.chown(folder, owner.st_uid, owner.st_gid, follow_symlinks=False)


def note_adopted(state: Path) -> None:
    """Record the files that were in the directory `state` before nodegate, so that `uninstall --purge` keeps them."""
    if names := owners_entries(state):
        write_private(state / ADOPTED, "\0".join(names))


def _give_up(obstacles: Sequence[Obstacle], report: Callable[[str], None]) -> None:
    """Clear away what the operator has released with --give-up: stop its systemd units, then move its files aside.

    The units are stopped first, because that needs their unit files."""
    for unit in sorted({each.unit for each in obstacles if each.unit}):
        if unit_property(unit, "ActiveState") not in {"inactive", "failed"}:
            run("systemctl", "stop", unit)
            report(f"the former {unit} is stopped")
    for obstacle in obstacles:
        if obstacle.moves:
            report(f"{obstacle.name} is kept as {move_aside(Path(obstacle.name))}")


def _repair_command(program: Path) -> str:
    """The command that repairs `program` after a Python upgrade; empty if it is not in a virtual environment."""
    environment = program.parents[1]
    if (environment / PROVISIONED).exists():
        return "nodegate provision"
    if (environment / "pyvenv.cfg").exists():
        return shlex.join(["sudo", REPAIR_PROGRAM, str(environment)])
    return ""


def _repair_program() -> Rendered:
    source = Path(__file__).with_name("repair.py")
    text = f"#!/usr/bin/python3 -I\n{source.read_text()}"
    return Rendered(path=source.name, install=REPAIR_PROGRAM, text=text, mode=0o755)


def uses_jit(gateway: GatewaySettings) -> bool:
    """True if the HAProxy that nodegate selects here JIT-compiles regular expressions."""
    with suppress(Unsafe):
        return gateway.haproxy is None and find_haproxy().jit
    return False


def services_are_current() -> bool:
    """Whether both services run, and the daemon has started after the last change of its configuration."""
    if any(unit_property(unit, "ActiveState") != "active" for unit in (TRAFFIC, CONTROL)):
        return False
    started = int(unit_property(CONTROL, "ActiveEnterTimestampMonotonic")) / 1e6
    return time.time() - CONFIG.stat().st_mtime > time.monotonic() - started


def _runs_in_place() -> bool:
    program = own_program()
    return not str(program).startswith(HIDDEN) and closed_to(USER, program) is None


def check_python() -> None:
    """Raise Unsafe, with advice, if the systemd services could run neither this nodegate nor a copy of it in /opt."""
    if _runs_in_place():
        return
    # A copy of nodegate would still use this Python interpreter, so the services must be able to run it. That fails for
    # an interpreter that uv has downloaded into a home directory.
    python = Path(sys.executable).resolve()
    if sys.prefix == sys.base_prefix:
        raise Unsafe(f"services may not run {own_program()}: {_python_advice()}")
    if str(python).startswith(HIDDEN) or closed_to(USER, python):
        raise Unsafe(f"services may not run {python}: {_python_advice()}")


def _python_advice() -> str:
    minors = (
        found[1] for path in SYSTEM_PROGRAMS.glob("python3.*") if (found := _PYTHON.fullmatch(path.name))
    )
    if (newest := max(map(int, minors), default=0)) >= MIN_PYTHON_MINOR:
        python = SYSTEM_PROGRAMS / f"python3.{newest}"
        return f"install nodegate with the system's Python (uv tool install --reinstall --python {python} …), and try again"
    return (
        f"this system has no Python 3.{MIN_PYTHON_MINOR} or newer. Put one where services can run it, install nodegate "
        "with that, and try again:\n"
        '  sudo env UV_PYTHON_INSTALL_DIR=/opt/python "$(command -v uv)" python install 3.13\n'
        "  UV_PYTHON_INSTALL_DIR=/opt/python uv tool install --reinstall --python 3.13 …"
    )


def _runnable_program(report: Callable[[str], None]) -> Path:
    """Return the path of a byte-compiled nodegate that the services can run, copying this one if they cannot."""
    program = own_program()
    if _runs_in_place():
        # Write bytecode only into a virtual environment. Elsewhere, the files belong to the system's package manager.
        if sys.prefix != sys.base_prefix:
            _compile(Path(sysconfig.get_path("purelib")))
            disown_bytecode(Path(sys.prefix))
        return program
    check_python()
    destination = Path(GATEWAY)
    if kept := copy_environment(Path(sysconfig.get_path("purelib")), destination):
        report(f"{destination} is kept as {kept}")
    report(f"{destination} has a copy of this nodegate for the services")
    return destination / "bin/nodegate"


def copy_environment(packages: Path, destination: Path) -> Path | None:
    """Create a virtual environment at `destination` with a copy of this nodegate and of the directory `packages`.

    An existing environment is swapped in one step, so running processes still find their modules. If it has files that
    nodegate did not create, it is kept under another name, which is returned. On failure, raises Unavailable and leaves
    the existing environment in place."""
    work = destination.with_name(f".{destination.name}-install")
    draft = work / "new"
    kept = None
    shutil.rmtree(work, ignore_errors=True)
    try:
        _populate(draft, packages, destination / "bin/python")
        if is_disposable(destination):
            destination.rename(work / "old")
        elif os.path.lexists(destination):
            kept = move_aside(destination)
        draft.rename(destination)
    except OSError as error:
        raise Unavailable(f"nodegate cannot be copied to {destination}: {error}") from error
    finally:
        shutil.rmtree(work, ignore_errors=True)
    return kept


def _populate(draft: Path, packages: Path, python: Path) -> None:
    """Create a virtual environment at `draft` with a copy of nodegate and of the directory `packages`.

    `python` is the path that its interpreter will have once the environment is moved into place."""
    # `upgrade=True` omits the activation scripts, which would hard-code the temporary path.
    venv.EnvBuilder(symlinks=True, upgrade=True).create(draft)
    target = sysconfig.get_path("purelib", "venv", {"base": str(draft)})
    elsewhere = shutil.ignore_patterns("pipx_shared.pth", "_editable_*")
    shutil.copytree(packages, target, ignore=elsewhere, dirs_exist_ok=True)
    shutil.copytree(Path(nodegate.__file__).parent, Path(target, "nodegate"), dirs_exist_ok=True)
    _compile(Path(target))
    program = draft / "bin/nodegate"
    program.write_text(f"#!{python}\n{LAUNCHER}")
    program.chmod(0o755)
    (draft / ORIGIN_FILE).write_text(f"{installer_command()}\n{shlex.quote(str(own_program()))}\n")
    run("chmod", "--recursive", "a+rX,go-w", str(draft))


def _compile(packages: Path) -> None:
    """Byte-compile the packages. The services cannot write bytecode, and would otherwise compile at every start."""
    subprocess.run([sys.executable, "-I", "-m", "compileall", "-qq", "-j0", packages], check=False)


def _write(file: Rendered, report: Callable[[str], None]) -> bool:
    """Write the file and return True, unless it is up to date. A link is replaced, not followed."""
    destination = Path(file.install)
    if text_of(destination) == file.text:
        return False
    if os.path.lexists(destination):
        report(f"{destination} is kept as {keep_copy(destination)}")
    destination.parent.mkdir(parents=True, exist_ok=True)
    write_private(destination, file.text)
    destination.chmod(file.mode)
    return True


def _write_command(program: Path, report: Callable[[str], None]) -> None:
    """Install the system-wide `nodegate` wrapper, which points to the services' state directory."""
    text = COMMAND_TEXT.format(program=program)
    mark = text.splitlines()[1]
    destination = Path(COMMAND)
    if os.path.lexists(destination) and mark not in text_of(destination):
        report(f"{COMMAND} is another one: name this gateway with --state /var/lib/nodegate")
    else:
        _write(Rendered(path=destination.name, install=COMMAND, text=text, mode=0o755), report)


def _copy_config(files: Mapping[Path, Path], report: Callable[[str], None]) -> None:
    for target, origin in files.items():
        if target.exists() and target.samefile(origin):
            if target.resolve().is_relative_to(CONFIG.parent.resolve()):
                shutil.chown(target, USER)
            elif not is_readable(target):
                shutil.chown(target, USER)
                report(f"{target.resolve()} now belongs to the user {USER}")
        elif origin.exists():
            if target.is_symlink() or (target.is_dir() and origin.is_file()):
                report(f"{target} is kept as {move_aside(target)}")
            elif differ(target, origin):
                report(f"{target} is kept as {keep_copy(target)}")
            run(
                "install", "-D", "--mode=0600", f"--owner={USER}", f"--group={USER}", str(origin), str(target)
            )


def _check(program: Path) -> None:
    """Raises BadDocument for a configuration that the services' user cannot use."""
    command = ("runuser", "-u", USER, "--", str(program), "config", "check", "--json", str(CONFIG))
    process = subprocess.run(command, env=COMMAND_ENV, cwd="/", capture_output=True, text=True, check=False)
    if process.returncode:
        try:
            faults = json.loads(process.stdout)["faults"]
        except ValueError:
            raise Unavailable(f"{' '.join(command)}: {process.stderr.strip()}") from None
        raise BadDocument(Fault(**fault) for fault in faults)


def _start(changed: set[str], responds: Callable[[], bool]) -> None:
    """Start both services. A running HAProxy is restarted only if its unit changed."""
    run("systemctl", "daemon-reload")
    # Clear the units' failed state, so that failures of an earlier installation are not blamed on this one.
    subprocess.run(
        ["systemctl", "reset-failed", TRAFFIC, CONTROL], env=COMMAND_ENV, capture_output=True, check=False
    )
    since = f"{time.time():.6f}"
    services, settled = ((SCRIPTS / name).read_text() for name in ("services.sh", "settled.sh"))
    action = "restart" if TRAFFIC in changed or _is_failing() else "start"
    run("sh", "-c", services, "services", action, TRAFFIC)
    run("sh", "-c", services, "services", "restart", CONTROL)
    check = ("sh", "-c", settled, "settled", since, TRAFFIC, CONTROL)
    run(*check)
    # If the gateway does not respond, check the units again: on a slow machine, a crash may come after the first check.
    if not responds():
        run(*check)
        raise Unavailable(f"{CONTROL} runs but does not respond; see `journalctl -u {CONTROL} -u {TRAFFIC}`")


def _is_failing() -> bool:
    """True if HAProxy's unit is not running, for example while systemd waits to restart it after a crash.

    The caller then restarts it explicitly, because the pending automatic restart would look like a new crash."""
    return unit_property(TRAFFIC, "SubState") != "running"
