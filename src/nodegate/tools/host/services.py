"""`nodegate install`: sets up the local nodegate as systemd services, as `provision` does on remote hosts."""

from __future__ import annotations

import asyncio
import json
import os
import platform
import pwd
import shlex
import shutil
import socket
import subprocess
import sys
import sysconfig
import time
import venv
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import nodegate
from nodegate.common.addresses import split_host_port
from nodegate.common.documents import load
from nodegate.common.errors import (
    ORIGIN_FILE,
    BadDocument,
    Conflict,
    Fault,
    NotFound,
    Refused,
    Unavailable,
    Unsafe,
    installer_command,
)
from nodegate.common.settings import GatewaySettings, Settings, load_settings, relative_files
from nodegate.common.systemfile.private import read_private
from nodegate.gateway.daemon.state import SERVICE_STATE, StateDir
from nodegate.haproxy.config.rendering import parse_binds
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.binary import find_haproxy
from nodegate.haproxy.runtime.listeners import wait_for_addresses
from nodegate.tools.host.provision.variables import COMMAND, COMMAND_TEXT, GATEWAY, HAPROXY_SYSTEMS
from nodegate.tools.render import Rendered
from nodegate.tools.render.systemd import Host, render_systemd

CONFIG = Path("/etc/nodegate/nodegate.toml")
HIDDEN = ("/home/", "/tmp/", "/var/tmp/")  # noqa: S108
"""Paths that sandboxed services cannot see, or have private copies of."""
SYSTEMD = Path("/run/systemd/system")
"""Exists only while systemd runs."""
USER = "nodegate"
CONTROL = "nodegate.service"
TRAFFIC = "nodegate-haproxy.service"
SCRIPTS = Path(__file__).parent / "provision/role/roles/nodehost/files"
COMMAND_ENV = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
"""The environment for commands; the installing user's NODEGATE_* variables must not reach the services."""


def own_program() -> Path:
    beside = Path(sys.executable).with_name("nodegate")
    if beside.exists():
        return beside
    return Path(shutil.which("nodegate") or beside)


def closed_to(user: str, path: Path) -> Path | None:
    """Return the part of `path` that stops `user` from running the program or entering the directory. None if it is
    accessible or missing. A user that does not exist yet has the permissions of "other"."""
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


def install(
    given: Path | None,
    *,
    replace: bool,
    report: Callable[[str], None],
    responds: Callable[[], bool] = lambda: True,
) -> None:
    """Start and enable both services, sending progress messages to `report`. `responds` waits for the gateway.

    `given` is a nodegate.toml to copy to /etc/nodegate, with the adjacent files that it names; None keeps the current
    one. Raises Refused unless run as root, NotFound without a configuration, Conflict if a different one would be
    overwritten without `replace`, BadDocument if the services could not use it, Unsafe if nodegate cannot be
    copied, and Unavailable, with the last log lines, if a service does not stay up. An address in use is a Conflict, too.
    """
    if os.geteuid() != 0:
        argv = ["sudo", str(own_program()), "install"]
        if given:
            argv.append(str(given))
        raise Refused(f"this needs root: {shlex.join(argv)}")
    disown_bytecode(Path(sys.prefix))
    if not SYSTEMD.is_dir():
        raise Unavailable("systemd does not run here; `nodegate up` runs nodegate and its HAProxy without it")
    source = given or CONFIG
    if given is None and not source.exists():
        raise NotFound(f"there is no {source}: name the file that `nodegate init` has written")
    settings = load_settings(source, {})
    files = {CONFIG.parent / name: source.parent / name for name in relative_files(load(source))}
    files = {CONFIG: source, **files}
    if not replace and (
        other := [str(target) for target, origin in files.items() if _differ(target, origin)]
    ):
        reason = "there already, with other content; edit that and leave FILE out, or add --force"
        raise Conflict(f"{', '.join(other)}: {reason}")
    check_addresses(settings, SERVICE_STATE)

    program = _runnable_program(report)
    if settings.gateway.haproxy is None:
        _install_haproxy(report)
    host = Host.of(settings.gateway, program=str(program), jit=uses_jit(settings.gateway))
    user, *units = sorted(render_systemd(host), key=lambda file: "/systemd/" in file.install)
    _write(user)
    _run("systemd-sysusers", user.install)
    _copy_config(files)
    _check(program)
    changed = {unit.path for unit in units if _write(unit)}
    _write_command(program, report)
    _start(changed, responds)
    report(f"{CONTROL} and {TRAFFIC} run, with {CONFIG}")


def disown_bytecode(environment: Path) -> None:
    """Give the bytecode directories that root has created in a user's installation to that user, and create no more.

    By default uv installs without bytecode, so Python writes it at the first import, also under sudo. The user could not upgrade
    or remove an installation that has directories of root's.
    """
    owner = environment.stat()
    if owner.st_uid == 0:
        return
    sys.dont_write_bytecode = True
    for folder in environment.rglob("__pycache__"):
        with suppress(OSError):
            os.chown(folder, owner.st_uid, owner.st_gid, follow_symlinks=False)


def check_addresses(settings: Settings, state: Path) -> None:
    """Raise Conflict if an address is used by another program than the services on `state`."""
    paths = Paths(directory=state / "haproxy")
    binds: tuple[str, ...] = ()
    if _accepts(paths.runtime_socket):
        binds = parse_binds(read_private(paths.config) or "")
    own = {split_host_port(address)[1] for address in binds}
    gateway = settings.gateway
    addresses = {
        "gateway.listen": gateway.listen,
        "gateway.tls_listen": gateway.tls_listen,
        "gateway.health": (gateway.health,),
        "gateway.acme": (gateway.acme,),
        "cluster.peers": (settings.cluster.peers,),
    }
    if StateDir(state).owner() is None:  # a running daemon frees its addresses when it is restarted
        addresses |= {
            "gateway.admin": (gateway.admin,),
            "portal.listen": (settings.portal.listen,),
            "remote_firewall.listen": (settings.remote_firewall.listen,),
            "cluster.exchange": (settings.cluster.exchange,),
        }
    for key, listed in addresses.items():
        foreign = [each for each in listed if each and split_host_port(each)[1] not in own]
        try:
            asyncio.run(wait_for_addresses(foreign, key=key))
        except Conflict as error:
            raise Conflict(
                f"{error}. If `nodegate up` still runs, end it first. Nothing was installed"
            ) from error


def _accepts(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0


def uses_jit(gateway: GatewaySettings) -> bool:
    """True if the HAProxy that nodegate selects here JIT-compiles regular expressions."""
    with suppress(Unsafe):
        return gateway.haproxy is None and find_haproxy().jit
    return False


def _install_haproxy(report: Callable[[str], None]) -> None:
    """Install the distribution's HAProxy if nodegate prefers it. An existing one and its service are left alone."""
    system = platform.freedesktop_os_release()
    if f"{system['ID']} {system.get('VERSION_ID')}" not in HAPROXY_SYSTEMS or shutil.which(
        "haproxy", path=COMMAND_ENV["PATH"]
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
        with suppress(Unavailable):  # the failing source may be an unrelated one
            _run(*apt, "update")
        _run(*apt, "install", "--no-install-recommends", "haproxy")
    except Unavailable as error:
        _run("systemctl", "unmask", "haproxy.service")
        report(
            f"the package haproxy cannot be installed, so the HAProxy that comes with nodegate is used: {error}"
        )
    else:
        report("the package haproxy is installed; its own haproxy.service is masked")


def _differ(target: Path, origin: Path) -> bool:
    return target.exists() and origin.exists() and target.read_bytes() != origin.read_bytes()


def _runnable_program(report: Callable[[str], None]) -> Path:
    """Return a compiled nodegate that services can run, copying this one if it is in a home directory."""
    program = own_program()
    python = Path(sys.executable).resolve()
    if not str(program).startswith(HIDDEN) and closed_to(USER, program) is None:
        if sys.prefix != sys.base_prefix:  # the system's own packages are up to its package manager
            _compile(Path(sysconfig.get_path("purelib")))
            disown_bytecode(Path(sys.prefix))
        return program
    # The copy keeps using this Python, and uv puts those that it downloads into the home directory.
    if sys.prefix == sys.base_prefix or str(python).startswith(HIDDEN) or closed_to(USER, python):
        if sys.prefix == sys.base_prefix:
            executable = program
        else:
            executable = python
        raise Unsafe(
            f"services may not run {executable}: install nodegate with the "
            "system's Python (uv tool install --reinstall --python /usr/bin/python3 …), and try again"
        )
    destination = Path(GATEWAY)
    if destination.exists() and not (destination / "pyvenv.cfg").exists():
        raise Conflict(f"{destination} is not a nodegate installation: move it away")
    copy_environment(Path(sysconfig.get_path("purelib")), destination)
    report(f"{destination} has a copy of this nodegate for the services")
    return destination / "bin/nodegate"


def copy_environment(packages: Path, destination: Path) -> None:
    """Create a virtual environment at `destination` with this nodegate and its `packages`. An existing one is swapped
    in one step, so running processes still find their modules. Raises Unavailable and keeps the old one on failure."""
    draft = destination.with_name(f"{destination.name}.new")
    former = destination.with_name(f"{destination.name}.old")
    shutil.rmtree(draft, ignore_errors=True)
    shutil.rmtree(former, ignore_errors=True)
    try:
        _populate(draft, packages, destination / "bin/python")
        if destination.exists():
            destination.rename(former)
        draft.rename(destination)
    except OSError as error:
        shutil.rmtree(draft, ignore_errors=True)
        raise Unavailable(f"nodegate cannot be copied to {destination}: {error}") from error
    shutil.rmtree(former, ignore_errors=True)


def _populate(draft: Path, packages: Path, python: Path) -> None:
    """Populate the new environment; `python` is the final path of its interpreter."""
    # `upgrade` omits the scripts that hard-code the environment's path.
    venv.EnvBuilder(symlinks=True, upgrade=True).create(draft)
    target = sysconfig.get_path("purelib", "venv", {"base": str(draft)})
    elsewhere = shutil.ignore_patterns("pipx_shared.pth", "_editable_*")
    shutil.copytree(packages, target, ignore=elsewhere, dirs_exist_ok=True)
    shutil.copytree(Path(nodegate.__file__).parent, Path(target, "nodegate"), dirs_exist_ok=True)
    _compile(Path(target))
    program = draft / "bin/nodegate"
    program.write_text(f"#!{python}\nfrom nodegate.cli import main\n\nmain()\n")
    program.chmod(0o755)
    (draft / ORIGIN_FILE).write_text(f"{installer_command()}\n{shlex.quote(str(own_program()))}\n")
    _run("chmod", "--recursive", "a+rX,go-w", str(draft))


def _compile(packages: Path) -> None:
    """The services cannot write bytecode, and would compile what they import at every start."""
    subprocess.run([sys.executable, "-I", "-m", "compileall", "-qq", "-j0", packages], check=False)


def _write(file: Rendered) -> bool:
    """Write the file and return True, unless it is up to date."""
    destination = Path(file.install)
    if destination.exists() and destination.read_text() == file.text:
        return False
    destination.parent.mkdir(parents=True, exist_ok=True)
    destination.write_text(file.text)
    destination.chmod(file.mode)
    return True


def _write_command(program: Path, report: Callable[[str], None]) -> None:
    """Install the system-wide `nodegate` wrapper, which points to the services' state directory."""
    text = COMMAND_TEXT.format(program=program)
    mark = text.splitlines()[1]
    destination = Path(COMMAND)
    if destination.exists() and mark not in destination.read_text(errors="replace"):
        report(f"{COMMAND} is another one: name this gateway with --state /var/lib/nodegate")
    else:
        _write(Rendered(path=destination.name, install=COMMAND, text=text, mode=0o755))


def _copy_config(files: Mapping[Path, Path]) -> None:
    for target, origin in files.items():
        if target.exists() and target.samefile(origin):
            shutil.chown(target, USER)
        elif origin.exists():
            _run(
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
    _run("systemctl", "daemon-reload")
    # Failures of an earlier attempt would count against this one.
    subprocess.run(
        ["systemctl", "reset-failed", TRAFFIC, CONTROL], env=COMMAND_ENV, capture_output=True, check=False
    )
    since = f"{time.time():.6f}"
    services, settled = ((SCRIPTS / name).read_text() for name in ("services.sh", "settled.sh"))
    action = "restart" if TRAFFIC in changed else "start"
    _run("sh", "-c", services, "services", action, TRAFFIC)
    _run("sh", "-c", services, "services", "restart", CONTROL)
    check = ("sh", "-c", settled, "settled", since, TRAFFIC, CONTROL)
    _run(*check)
    if not responds():  # on a slow machine, the first crash may come after that check
        _run(*check)
        raise Unavailable(f"{CONTROL} runs but does not respond; see `journalctl -u {CONTROL} -u {TRAFFIC}`")


def _run(*command: str) -> None:
    """Run a command. Raises Unavailable with its stderr if it fails."""
    process = subprocess.run(command, env=COMMAND_ENV, capture_output=True, text=True, check=False)
    if process.returncode:
        raise Unavailable(process.stderr.strip() or f"{command[0]} ended with {process.returncode}")
