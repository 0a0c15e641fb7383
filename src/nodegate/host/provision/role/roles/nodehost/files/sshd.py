"""Inspects the current SSH login and sshd's settings, and builds the files that move SSH's port. Read-only."""

from __future__ import annotations

import os
import re
from functools import lru_cache
from typing import NamedTuple

from .facts import Item, output, root_file, text_of

SOCKET_FILE = "/etc/systemd/system/ssh.socket.d/zz-nodehost.conf"
"""The drop-in for ssh.socket. Its name sorts last, so that it overrides the one that Ubuntu generates."""


class Login(NamedTuple):
    """The SSH connection of this run. `client` is empty if there is none."""

    client: str = ""
    client_port: int = 0
    server: str = ""
    port: int = 0
    key_user: str = ""
    """The login's user if it authenticated with a key, else empty. sshd reveals this only with `ExposeAuthInfo` on."""


@lru_cache(maxsize=None)  # noqa: UP033  # `cache` is newer than Python 3.8
def present_login() -> Login:
    """The SSH login of this run. sudo removes SSH_CONNECTION, so the parent processes' environments are searched."""
    process = os.getpid()
    while process > 1:
        environment = text_of(f"/proc/{process}/environ")
        if found := re.search(r"(?:^|\0)SSH_CONNECTION=(\S+) (\d+) (\S+) (\d+)", environment):
            return Login(
                found[1].partition("%")[0], int(found[2]), found[3], int(found[4]), key_user(environment)
            )
        parent = re.search(r"(?m)^PPid:\s*(\d+)", text_of(f"/proc/{process}/status"))
        process = int(parent[1]) if parent else 0
    return Login()


def key_user(environment: str) -> str:
    """The user of the SSH session with this environment, if sshd reports a public key login; otherwise empty."""
    variables = dict(each.partition("=")[::2] for each in environment.split("\0"))
    methods = text_of(variables["SSH_USER_AUTH"]) if "SSH_USER_AUTH" in variables else ""
    return variables.get("USER", "") if re.search(r"(?m)^publickey ", methods) else ""


def is_new_login(wanted: Item) -> bool:
    """True if this session is the administrator's key login on the new SSH port, which hardening will not break."""
    login = present_login()
    return (login.port, login.key_user) == (wanted["ssh_port"], wanted["admin"])


def next_login_options(wanted: Item) -> str:
    """sshd's options for the administrator on the new port, including those in `Match` blocks."""
    login = present_login()
    connection = f"user={wanted['admin']},lport={wanted['ssh_port']}"
    if login.client:
        connection += f",host={login.client},addr={login.client},laddr={login.server}"
    return output("/usr/sbin/sshd", "-T", "-C", connection)


def values_of(name: str, options: str) -> list[str]:
    """An option's words in the output of `sshd -T`."""
    return " ".join(re.findall(rf"(?m)^{name} (.*)", options)).split()


def ports_in(config: str) -> list[int]:
    """The ports that one of sshd's files sets."""
    return [int(port) for port in re.findall(r"(?im)^\s*Port[\s=]+(\d+)", config)]


@lru_cache(maxsize=None)  # noqa: UP033
def present_ports() -> set[int]:
    """SSH's current ports: the configured ones and the current login's, which may differ with `ssh.socket`."""
    configured = values_of("port", output("/usr/sbin/sshd", "-T"))
    return {*map(int, configured), present_login().port} - {0}


def socket_file(ports: list[int]) -> Item:
    """The drop-in that sets the ports of `ssh.socket`, which ignores sshd's `Port`.

    It is written even if that unit is disabled, because an upgrade may enable it at any time."""
    streams = output("systemctl", "show", "--property=Listen", "ssh.socket")
    addresses = sorted(set(re.findall(r"=([\d.]+:|\[\S+\]:)\d+ \(Stream\)", streams))) or [""]
    # Write the port alone instead of `[::]:PORT`. It means the same, but also works on hosts without IPv6.
    lines = [f"ListenStream={each.replace('[::]:', '')}{port}\n" for each in addresses for port in ports]
    return root_file(SOCKET_FILE, "[Socket]\nListenStream=\n" + "".join(lines))


def ssh_files(wanted: Item) -> list[Item]:
    """The files of the hardened SSH configuration: sshd's drop-in and the socket's."""
    own = [item for item in wanted["guarded"] if item["path"] == wanted["sshd_file"]]
    return [*own, socket_file([wanted["ssh_port"]])]


def ssh_trial_files(wanted: Item) -> list[Item]:
    """SSH's files for trying the new port: sshd keeps its current settings, and listens on the new port too."""
    ports = sorted({*present_ports(), wanted["ssh_port"]})
    settings = re.sub(r"(?m)^Port .*\n", "", text_of(wanted["sshd_file"]))
    text = "".join(f"Port {port}\n" for port in ports) + settings
    return [root_file(wanted["sshd_file"], text, "0600"), socket_file(ports)]


def ssh_waiting_files(wanted: Item) -> list[Item]:
    """The SSH config files for the time until the owner has logged in with a key on the new port.

    sshd keeps its current settings and also listens on the new port. `ExposeAuthInfo` is turned on, so that a later run
    can see whether its session used a key."""
    own, socket = ssh_trial_files(wanted)
    if "ExposeAuthInfo" not in own["content"]:
        own["content"] += "ExposeAuthInfo yes\n"
    return [own, socket]
