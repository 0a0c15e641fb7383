"""Runs the nodegate that is installed here as services of this host, as `provision` has it run on others."""

from __future__ import annotations

import json
import os
import platform
import pwd
import shlex
import shutil
import subprocess
import sys
import sysconfig
import time
import venv
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import nodegate
from nodegate.common.documents import load
from nodegate.common.errors import BadDocument, Conflict, Fault, NotFound, Refused, Unavailable, Unsafe
from nodegate.common.settings import GatewaySettings, load_settings, names_beside
from nodegate.haproxy.runtime.binary import find_haproxy
from nodegate.tools.host.provision.variables import COMMAND, COMMAND_TEXT, GATEWAY, HAPROXY_SYSTEMS
from nodegate.tools.render import Rendered
from nodegate.tools.render.systemd import Host, render_systemd

CONFIG = Path("/etc/nodegate/nodegate.toml")
HIDDEN = ("/home/", "/tmp/", "/var/tmp/")  # noqa: S108
"""What services have of their own, or do not see."""
SYSTEMD = Path("/run/systemd/system")
"""Is there only while systemd runs."""
USER = "nodegate"
CONTROL, TRAFFIC = "nodegate.service", "nodegate-haproxy.service"
SCRIPTS = Path(__file__).parent / "provision/role/roles/nodehost/files"
SEARCH = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
"""The environment of commands: NODEGATE_* of whoever installs is not the services'."""


def own_program() -> Path:
    """The file of the `nodegate` that runs now."""
    beside = Path(sys.executable).with_name("nodegate")
    return beside if beside.exists() else Path(shutil.which("nodegate") or beside)


def closed_to(user: str, path: Path) -> Path | None:
    """What keeps `user` from running the program at `path`, or from looking into the directory there: itself, or what is on
    the way. None also where there is nothing. A user who is not there yet is anybody."""
    try:
        known = pwd.getpwnam(user)
        own, groups = known.pw_uid, set(os.getgrouplist(user, known.pw_gid))
    except KeyError:
        own, groups = -1, set()
    for place in (path.absolute(), path.resolve()):
        for part in (*reversed(place.parents), place):
            try:
                facts, extended = part.stat(), os.listxattr(part)
            except OSError:
                return None
            shift = 6 if facts.st_uid == own else 3 if facts.st_gid in groups else 0
            needed = 0o1 if part.is_dir() else 0o5
            if facts.st_mode >> shift & needed != needed and "system.posix_acl_access" not in extended:
                return part
    return None


def install(given: Path | None, *, replace: bool, say: Callable[[str], None]) -> None:
    """Have both services run now and after each boot; `say` is told what was done.

    `given` is a nodegate.toml that is copied to /etc/nodegate, with the files that it names beside it; None: what is there
    stays. Raises Refused for other users than root, NotFound without a configuration, Conflict where another one would be
    lost (`replace`: it may be), BadDocument for one that the services could not use, Unsafe where nodegate cannot be
    copied, and Unavailable when a service does not stay up, with its last words.
    """
    if os.geteuid() != 0:
        words = ["sudo", str(own_program()), "install", *([str(given)] if given else [])]
        raise Refused(f"this needs root: {shlex.join(words)}")
    if not SYSTEMD.is_dir():
        raise Unavailable("systemd does not run here; `nodegate up` runs nodegate and its HAProxy without it")
    source = given or CONFIG
    if given is None and not source.exists():
        raise NotFound(f"there is no {source}: name the file that `nodegate init` has written")
    settings = load_settings(source, {})
    files = {CONFIG.parent / name: source.parent / name for name in names_beside(load(source))}
    files = {CONFIG: source, **files}
    if not replace and (other := [str(there) for there, here in files.items() if _differ(there, here)]):
        why = "there already, with other content; edit that and leave FILE out, or add --force"
        raise Conflict(f"{', '.join(other)}: {why}")

    program = _runnable_program(say)
    if settings.gateway.haproxy is None:
        _install_haproxy(say)
    host = Host.of(settings.gateway, program=str(program), jit=uses_jit(settings.gateway))
    user, *units = sorted(render_systemd(host), key=lambda file: "/systemd/" in file.install)
    _write(user)
    _run("systemd-sysusers", user.install)
    _bring(files)
    _check(program)
    changed = {unit.path for unit in units if _write(unit)}
    _write_command(program, say)
    _start(changed)
    say(f"{CONTROL} and {TRAFFIC} run, with {CONFIG}")


def uses_jit(gateway: GatewaySettings) -> bool:
    """Whether nodegate chooses an HAProxy on this machine that compiles regular expressions to machine code."""
    with suppress(Unsafe):
        return gateway.haproxy is None and find_haproxy().jit
    return False


def _install_haproxy(say: Callable[[str], None]) -> None:
    """Install the distribution's HAProxy where it is one that nodegate prefers. One that is installed already is left alone,
    with its service."""
    system = platform.freedesktop_os_release()
    if f"{system['ID']} {system.get('VERSION_ID')}" not in HAPROXY_SYSTEMS or shutil.which(
        "haproxy", path=SEARCH["PATH"]
    ):
        return
    _run("systemctl", "mask", "haproxy.service")  # or the package would start an HAProxy of its own
    apt = (
        "env",
        "DEBIAN_FRONTEND=noninteractive",
        "apt-get",
        "--quiet",
        "--yes",
        "-o",
        "DPkg::Lock::Timeout=60",
    )
    try:
        with suppress(Unavailable):  # one broken source need not be Debian's
            _run(*apt, "update")
        _run(*apt, "install", "--no-install-recommends", "haproxy")
    except Unavailable as error:
        _run("systemctl", "unmask", "haproxy.service")
        say(
            f"the package haproxy cannot be installed, so the HAProxy that comes with nodegate is used: {error}"
        )
    else:
        say("the package haproxy is installed; its own haproxy.service is masked")


def _differ(there: Path, here: Path) -> bool:
    return there.exists() and here.exists() and there.read_bytes() != here.read_bytes()


def _runnable_program(say: Callable[[str], None]) -> Path:
    """This nodegate where services may run it; it is copied if it lies in somebody's home."""
    program, python = own_program(), Path(sys.executable).resolve()
    if not str(program).startswith(HIDDEN) and closed_to(USER, program) is None:
        return program
    if sys.prefix == sys.base_prefix or closed_to(USER, python):
        raise Unsafe(
            f"services may not run {program if sys.prefix == sys.base_prefix else python}: install nodegate with pipx and "
            "the system's Python (pipx install --python /usr/bin/python3 …), and try again"
        )
    place = Path(GATEWAY)
    if place.exists() and not (place / "pyvenv.cfg").exists():
        raise Conflict(f"{place} is something else than a nodegate: move it away")
    copy_environment(Path(sysconfig.get_path("purelib")), place)
    say(f"{place} has a copy of this nodegate for the services")
    return place / "bin/nodegate"


def copy_environment(packages: Path, place: Path) -> None:
    """Make `place` a virtual environment with this nodegate and the `packages` of the one that it runs in. A former one is
    replaced at once, so that what runs from it finds its modules. Raises Unavailable, with the former one as it was."""
    draft, former = place.with_name(f"{place.name}.new"), place.with_name(f"{place.name}.old")
    shutil.rmtree(draft, ignore_errors=True)
    shutil.rmtree(former, ignore_errors=True)
    try:
        _fill(draft, packages, place / "bin/python")
        if place.exists():
            place.rename(former)
        draft.rename(place)
    except OSError as error:
        shutil.rmtree(draft, ignore_errors=True)
        raise Unavailable(f"nodegate cannot be copied to {place}: {error}") from error
    shutil.rmtree(former, ignore_errors=True)


def _fill(draft: Path, packages: Path, python: Path) -> None:
    """Put everything there; `python` is where its Python will be."""
    # `upgrade` leaves out the scripts that name its place.
    venv.EnvBuilder(symlinks=True, upgrade=True).create(draft)
    target = sysconfig.get_path("purelib", "venv", {"base": str(draft)})
    elsewhere = shutil.ignore_patterns("pipx_shared.pth", "_editable_*")
    shutil.copytree(packages, target, ignore=elsewhere, dirs_exist_ok=True)
    shutil.copytree(Path(nodegate.__file__).parent, Path(target, "nodegate"), dirs_exist_ok=True)
    program = draft / "bin/nodegate"
    program.write_text(f"#!{python}\nfrom nodegate.cli import main\n\nmain()\n")
    program.chmod(0o755)
    _run("chmod", "--recursive", "a+rX,go-w", str(draft))


def _write(file: Rendered) -> bool:
    """Whether the file was not there like this before."""
    place = Path(file.install)
    if place.exists() and place.read_text() == file.text:
        return False
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_text(file.text)
    place.chmod(file.mode)
    return True


def _write_command(program: Path, say: Callable[[str], None]) -> None:
    """`nodegate` for everybody on the host, which knows where the services have their state."""
    text = COMMAND_TEXT.format(program=program)
    mark = text.splitlines()[1]
    place = Path(COMMAND)
    if place.exists() and mark not in place.read_text(errors="replace"):
        say(f"{COMMAND} is another one: name this gateway with --state /var/lib/nodegate")
    else:
        _write(Rendered(path=place.name, install=COMMAND, text=text, mode=0o755))


def _bring(files: Mapping[Path, Path]) -> None:
    """Copy files to where the services read them, and give them to their user."""
    for there, here in files.items():
        if there.exists() and there.samefile(here):
            shutil.chown(there, USER)
        elif here.exists():
            _run("install", "-D", "--mode=0600", f"--owner={USER}", f"--group={USER}", str(here), str(there))


def _check(program: Path) -> None:
    """Raises BadDocument for a configuration that the services' user cannot use."""
    command = ("runuser", "-u", USER, "--", str(program), "config", "check", "--json", str(CONFIG))
    done = subprocess.run(command, env=SEARCH, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        try:
            faults = json.loads(done.stdout)["faults"]
        except ValueError:
            raise Unavailable(f"{' '.join(command)}: {done.stderr.strip()}") from None
        raise BadDocument(Fault(**fault) for fault in faults)


def _start(changed: set[str]) -> None:
    """Start both. A HAProxy that runs goes on, unless its unit has changed."""
    _run("systemctl", "daemon-reload")
    # Those of an earlier attempt would count as failures of this one.
    subprocess.run(
        ["systemctl", "reset-failed", TRAFFIC, CONTROL], env=SEARCH, capture_output=True, check=False
    )
    moment = f"{time.time():.6f}"
    services, settled = ((SCRIPTS / name).read_text() for name in ("services.sh", "settled.sh"))
    _run("sh", "-c", services, "services", "restart" if TRAFFIC in changed else "start", TRAFFIC)
    _run("sh", "-c", services, "services", "restart", CONTROL)
    _run("sh", "-c", settled, "settled", moment, TRAFFIC, CONTROL)


def _run(*command: str) -> None:
    """Raises Unavailable with the command's last words when it fails."""
    done = subprocess.run(command, env=SEARCH, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Unavailable(done.stderr.strip() or f"{command[0]} ended with {done.returncode}")
