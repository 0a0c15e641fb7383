"""SSH access: finds a host's SSH port before Ansible starts, and records the new port afterwards."""

from __future__ import annotations

import asyncio
import re
import shlex
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.net.dialing import ATTEMPT_DELAY
from nodegate.host.doctor.hosts import PENALTY_HINT
from nodegate.host.provision.document import Fleet, Host
from nodegate.host.provision.inputs import own_key
from nodegate.host.provision.reading import FleetFile

USUAL_KEY = re.compile(r"id_(rsa|ecdsa|ed25519)(_sk)?")
"""Key files in ~/.ssh that ssh tries by default."""


def login_command(source: FleetFile, host: Host, *, agent_has_others: bool = False) -> str:
    ssh = source.fleet.ssh
    argv = ["ssh", "-p", str(host.ssh_port or ssh.port)]
    if ssh.key is not None:
        key = source.path(ssh.key)
        if agent_has_others:  # ssh offers the agent's keys first, and sshd allows only a few attempts
            argv += ["-o", "IdentitiesOnly=yes", "-i", str(key)]
        elif key.parent != Path.home() / ".ssh" or USUAL_KEY.fullmatch(key.name) is None:
            argv += ["-i", str(key)]
    return shlex.join([*argv, f"{ssh.user}@{host.address}"])


def agent_keys() -> set[str]:
    """The public keys in ssh-agent, without their comments."""
    listed = _run("ssh-add", "-L")
    if listed.returncode:
        return set()
    return {" ".join(line.split()[:2]) for line in listed.stdout.splitlines()}


def locked_key(source: FleetFile, in_agent: set[str]) -> Path | None:
    """Find a login key that has a passphrase and is not in ssh-agent. Ansible cannot prompt for a passphrase."""
    key = source.fleet.ssh.key
    for path in map(source.path, [key] if key else own_keys()):
        is_encrypted = "passphrase" in _run("ssh-keygen", "-y", "-P", "", "-f", str(path)).stderr
        if is_encrypted and own_key(path) not in in_agent:
            return path
    return None


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=20)
    except (OSError, subprocess.TimeoutExpired):
        return subprocess.CompletedProcess(command, 1, "", "")


def own_keys() -> list[str]:
    """The private keys in ~/.ssh that have a .pub file, id_ed25519 first."""
    names = [path.stem for path in (Path.home() / ".ssh").glob("id_*.pub") if path.with_suffix("").exists()]
    return [f"~/.ssh/{name}" for name in sorted(names, key=lambda name: (name != "id_ed25519", name))]


def remember_port(source: FleetFile, host: Host) -> None:
    """Add the host's key to known_hosts under its new port, which ssh would otherwise treat as an unknown host.

    Does nothing if the key is not in the file or the file is not writable; ssh then prompts.
    """
    known = source.path(source.fleet.ssh.known_hosts or "~/.ssh/known_hosts")
    name = f"[{host.address}]:{host.ssh_port or source.fleet.ssh.port}"
    keys = [line.split()[1:3] for line in _known(known, host.address)]
    if keys and not _known(known, name):
        with suppress(OSError), known.open("a") as file:
            lead = "" if known.read_bytes().endswith(b"\n") else "\n"
            file.write(lead + "".join(f"{name} {' '.join(key)}\n" for key in keys))


def _known(file: Path, name: str) -> list[str]:
    """The lines of a known_hosts file for the host `name`, including those with hashed names."""
    found = _run("ssh-keygen", "-F", name, "-f", str(file))
    return [line for line in found.stdout.splitlines() if line and not line.startswith(("#", "@"))]


BANNER_TIMEOUT = 5.0
"""Seconds to wait for the SSH banner; a distant daemon needs about one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SshLogin:
    user: str
    port: int


async def find_logins(fleet: Fleet, hosts: Sequence[Host]) -> list[SshLogin | str]:
    """Return each host's login, or an error message. The hardened port is preferred. Never raises."""
    return await asyncio.gather(*(_find(fleet, host) for host in hosts))


async def _find(fleet: Fleet, host: Host) -> SshLogin | str:
    ssh = fleet.ssh
    final = host.ssh_port or ssh.port
    if host.local:
        return SshLogin(user=ssh.user, port=final)
    first = host.first_port or ssh.first_port
    logins = (SshLogin(user=ssh.user, port=final), SshLogin(user=ssh.first_user or ssh.user, port=first))
    probes = [asyncio.create_task(_probe_ssh(host.address, login.port)) for login in logins]
    problems = []
    for login, probe in zip(logins, probes, strict=True):
        if (problem := await probe) is None:
            # Cancel the other probe: a hardened host drops packets to its old port, so it would only time out.
            for other in probes:
                other.cancel()
            return login
        problems.append(f"{host.address} port {login.port}: {problem}")
    return "; ".join(problems)


async def _probe_ssh(address: str, port: int) -> str | None:
    """Return an error message, or None if SSH responds."""
    try:
        async with asyncio.timeout(BANNER_TIMEOUT):
            reader, writer = await asyncio.open_connection(address, port, happy_eyeballs_delay=ATTEMPT_DELAY)
            with closing(writer):
                banner = await reader.readline()
    except TimeoutError:
        return f"no response in {BANNER_TIMEOUT:g} s"
    except ConnectionResetError:
        return PENALTY_HINT
    except OSError as error:
        return (error.strerror or str(error)).lower()
    except ValueError:
        return "the service on that port is not SSH"
    if not banner:
        return PENALTY_HINT
    if banner.startswith(b"SSH-"):
        return None
    return "the service on that port is not SSH"
