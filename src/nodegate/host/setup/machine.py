"""Facts about the local host for `nodegate setup`, and the installation of the administrator's first SSH keys.

The facts come from the modules with which provisioning inspects a host, so that both agree.
"""

from __future__ import annotations

import json
import os
import pwd
import re
import shutil
import socket
import subprocess
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from nodegate.base.net.addresses import is_loopback
from nodegate.errors import Unavailable
from nodegate.host.provision.role.roles.nodehost.files import facts, firewalls, listeners, record, sshd
from nodegate.host.provision.run import playbook_program
from nodegate.host.services import CONFIG
from nodegate.render.systemd import UNITS

SSHD_FILE = "/etc/ssh/sshd_config.d/00-nodehost.conf"
"""The sshd drop-in that provisioning writes. It must match the Ansible variable `nodehost_sshd_file`, which the role
defines itself because it also runs without nodegate, in operators' own playbooks."""
ANSIBLE_SYSTEMS = ("debian 13",)
"""Systems whose own Ansible is new enough for provisioning."""

FLEET = CONFIG.with_name("fleet.toml")
ACCOUNT_FILE = Path("/etc/sysusers.d/nodegate.conf")
MARKER = Path(record.RECORD).with_name("setup")
"""A marker file that exists if `setup` has hardened this host, as opposed to `provision` from another machine."""
DOWNLOADS = Path("/var/cache/nodegate-downloads")
"""Where `setup` keeps the downloads of a node that it installs. They are too large for /etc."""

ssh_ports = sshd.present_ports
is_hardened = firewalls.is_hardened


def local_ports() -> set[int]:
    """The TCP ports on which a program of this host can be reached over loopback."""
    found = (each for each in listeners.listeners() if each.protocol == "tcp")
    return {
        each.port
        for each in found
        if listeners.is_wildcard(each.address) or listeners.is_loopback(each.address)
    }


def ports_at_risk(gateway_ports: Collection[int], former_ports: Collection[int]) -> list[str]:
    """The listening ports, such as `8080/tcp`, that other hosts can reach now but that a new firewall would close.

    SSH's ports and `gateway_ports` stay open. The `former_ports` from the gateway's previous settings are left out
    while the gateway still listens on them. The result is empty if the owner's ufw or firewalld rules stay in charge.
    """
    if not closes_ports():
        return []
    opened = {f"{port}/tcp" for port in (*gateway_ports, *ssh_ports())}
    return [
        each.name
        for each in listeners.listeners()
        if listeners.needs_opening(each)
        and each.name not in opened
        and not (each.port in former_ports and each.units.intersection(UNITS))
    ]


def allowed_ports(ports: Iterable[str]) -> list[str]:
    """Those of the `ports`, such as `80/tcp`, that the running firewall opens to everybody."""
    rules = re.findall(r"(?m)^\s*(tcp|udp) dport (\d+) accept", firewalls.running_table())
    allowed = {f"{port}/{protocol}" for protocol, port in rules}
    return [name for name in ports if name in allowed]


def other_interfaces() -> list[str]:
    """The interfaces that may lead to other hosts: all but the bridges that have only containers' virtual ports."""
    with suppress(ValueError):
        links = json.loads(facts.output("ip", "-json", "-details", "link", "show"))
        kinds = {each["ifname"]: each.get("linkinfo", {}).get("info_kind") for each in links}
        uplinked = {each.get("master") for each in links if kinds[each["ifname"]] not in {"veth", "tun"}}
        routed = re.findall(r" dev (\S+)", facts.output("ip", "route", "show", "default"))
        return [name for name, kind in kinds.items() if kind != "bridge" or name in {*uplinked, *routed}]
    return []


def closes_ports() -> bool:
    """True if hardening will close all unlisted ports; false if the owner's ufw or firewalld rules stay in charge."""
    return firewalls.closes_ports(firewalls.in_charge())


def own_firewall_files() -> list[str]:
    """Return a list with the path of nftables.conf if the owner wrote that file and it is in use; else an empty list.

    The fleet file must list that path under `keep`, or provisioning stops to ask about it."""
    has_rules = firewalls.in_charge() == "nftables" and firewalls.is_foreign_ruleset()
    return [firewalls.NFTABLES] if has_rules else []


def is_managed_remotely() -> bool:
    """True if `nodegate provision` seems to manage this host from another machine.

    The result is also true if `nodegate setup` installed a node here, and its fleet file was deleted since."""
    if FLEET.exists() or not Path(record.RECORD).exists():
        return False
    return bool(record.read()["units"]) or not MARKER.exists()


def has_installed_node() -> bool:
    """True if provisioning has installed a node's service here."""
    return any(Path(record.UNITS, unit).exists() for unit in record.read()["units"])


def own_addresses() -> list[str]:
    """The host's addresses, that of the present SSH login first."""
    listed = re.findall(
        r"inet6? ([0-9a-f.:]+)", facts.output("ip", "-oneline", "address", "show", "scope", "global")
    )
    server = sshd.present_login().server
    return [each for each in dict.fromkeys((server, *listed)) if each and not is_loopback(each)]


def addresses_of(domain: str) -> list[str]:
    """Resolve `domain` to its IP addresses; empty if that fails.

    If it resolves to loopback, as /etc/hosts often does for the host's own name, this host's addresses are returned."""
    with suppress(OSError):
        found = {str(each[4][0]) for each in socket.getaddrinfo(domain, None)}
        return own_addresses() if any(map(is_loopback, found)) else sorted(found)
    return []


def awaits_login() -> bool:
    """True while SSH still accepts the old login, because the owner has not yet confirmed the new one."""
    return "ExposeAuthInfo" in facts.text_of(SSHD_FILE)


def has_key(user: str) -> bool:
    return bool(facts.keys_of(user))


def share_root_keys(admin: str) -> bool:
    """Copy root's authorised keys to an administrator that provisioning created without any. Returns True if copied.

    The lines keep their options, so that a restricted key gains no shell."""
    source = Path(facts.home_of("root"), ".ssh/authorized_keys")
    if not Path(record.SUDO + admin).exists() or has_key(admin) or not has_key("root"):
        return False
    account = pwd.getpwnam(admin)
    # Write as the administrator, because root must not follow symlinks in another user's home.
    subprocess.run(
        ["sh", "-c", "umask 077 && mkdir -p .ssh && cat >> .ssh/authorized_keys"],
        input=facts.text_of(str(source)).encode(),
        cwd=account.pw_dir,
        user=account.pw_uid,
        group=account.pw_gid,
        extra_groups=[],
        check=True,
    )
    return True


def missing_packages(*, with_certbot: bool) -> list[str]:
    """The Debian packages that `setup` needs and this host lacks.

    Raises Unavailable if Ansible is missing and this system has no suitable package of it."""
    missing = ["certbot"] if with_certbot and shutil.which("certbot") is None else []
    try:
        playbook_program()
    except Unavailable:
        if facts.needless({"systems": ANSIBLE_SYSTEMS}):
            raise
        missing += ["ansible-core"] if shutil.which("ssh") else ["ansible-core", "openssh-client"]
    return missing


def sudo_user() -> str | None:
    """The user who has run sudo; None if root has logged in."""
    user = os.environ.get("SUDO_USER", "root")
    return None if user == "root" else user
