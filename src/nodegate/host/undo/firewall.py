"""Removes provisioning's rules from the firewall. If the firewall stays active, SSH's ports are left open."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from functools import partial
from pathlib import Path

from nodegate.base.files import read, rewrite
from nodegate.base.files.text import is_missing
from nodegate.host.commands import run, try_run
from nodegate.host.provision.role.roles.nodehost.files import firewalls
from nodegate.host.survey import text_of
from nodegate.host.undo import hardening
from nodegate.host.undo.steps import Step, delete, delete_if_empty, listed, put_back

_NFTABLES = Path(firewalls.NFTABLES)
_NFTABLES_BEFORE = Path(f"{firewalls.NFTABLES}.before-nodehost")
_UFW_DEFAULTS = Path("/etc/default/ufw")
_UFW_FILES = {4: Path("/etc/ufw/user.rules"), 6: Path("/etc/ufw/user6.rules")}
_FIREWALLD = Path("/etc/firewalld")
_FIREWALLD_SERVICE = f'  <service name="{firewalls.NAME}"/>\n'


def steps(ssh_ports: Collection[int]) -> Iterator[Step]:
    if (
        firewalls.running_table()
        or f"table inet {firewalls.NAME}" in text_of(_NFTABLES)
        or Path(firewalls.INCLUDED).exists()
    ):
        yield Step(
            "Remove the firewall. The node's own API is then open to other hosts again.", _leave_nftables
        )
        if firewalls.INCLUDE not in text_of(_NFTABLES) and hardening.copy_of(firewalls.NFTABLES).exists():
            yield Step(
                f"Your former {_NFTABLES} comes back, but is not loaded: it may not allow SSH's present port."
            )
    if any(firewalls.UFW_COMMENT in text_of(path) for path in _UFW_FILES.values()):
        own_rules = firewalls.ufw_merged(text_of(_UFW_FILES[4]), "")
        reopens = firewalls.UFW_ACCEPTS.search(text_of(hardening.copy_of(str(_UFW_DEFAULTS)))) is not None
        ports = (
            []
            if reopens
            else [port for port in sorted(ssh_ports) if not firewalls.has_rule(own_rules, "tcp", port)]
        )
        yield Step(
            f"Remove nodegate's rules from ufw{_but(ports)}.", partial(_leave_ufw, ports, reopens=reopens)
        )
    if files := sorted(_FIREWALLD.glob(f"*/{firewalls.NAME}*.xml")):
        ports = sorted(ssh_ports)
        yield Step(
            f"Remove nodegate's rules from firewalld{_but(ports)}.", partial(_leave_firewalld, files, ports)
        )


def _but(ssh_ports: list[int]) -> str:
    return f", but allow SSH's port {listed(ssh_ports)}" if ssh_ports else ""


def _leave_nftables() -> None:
    text = "" if is_missing(_NFTABLES) else read(_NFTABLES)
    if firewalls.INCLUDE in text:
        rewrite(_NFTABLES, text.replace(f"\n{firewalls.INCLUDE}", "").replace(firewalls.INCLUDE, ""))
        if text_of(_NFTABLES_BEFORE) == text_of(_NFTABLES):
            delete(_NFTABLES_BEFORE)
    elif f"table inet {firewalls.NAME}" in text:
        # Disable the unit without stopping it, which would also flush the rules of Docker and others.
        run("systemctl", "disable", "--quiet", "nftables.service")
        put_back(_NFTABLES_BEFORE, _NFTABLES)
    for path in (firewalls.INCLUDED, firewalls.STOP_FILE):
        delete(Path(path))
    delete_if_empty(Path(firewalls.STOP_FILE).parent)
    run("systemctl", "daemon-reload")
    try_run("nft", "delete", "table", "inet", firewalls.NAME)  # the table may not be loaded


def _leave_ufw(ssh_ports: list[int], *, reopens: bool) -> None:
    """Remove provisioning's rules from ufw, but allow `ssh_ports`. With `reopens`, ufw allows all input by default."""
    if reopens:
        run("ufw", "default", "allow", "incoming")
    for version, path in _UFW_FILES.items():
        openings = [{"protocol": "tcp", "port": port, "sources": []} for port in ssh_ports]
        wanted = {"openings": openings, "trusted_interfaces": [], f"tor{version}": []}
        rules = "".join(firewalls.ufw_rules(wanted, version)) if openings else ""
        # Strip the comment that marks provisioning's rules, so that the SSH rules count as the owner's from now on.
        rewrite(path, firewalls.ufw_merged(read(path), rules.replace(firewalls.UFW_COMMENT, "\n")))
    if firewalls.ufw_runs():
        run("ufw", "reload")


def _leave_firewalld(files: list[Path], ssh_ports: list[int]) -> None:
    for zone in _FIREWALLD.glob("zones/*.xml"):
        text = text_of(zone)
        ports = (f'  <port port="{port}" protocol="tcp"/>\n' for port in ssh_ports if not _allows(text, port))
        if _FIREWALLD_SERVICE in text:
            rewrite(zone, read(zone).replace(_FIREWALLD_SERVICE, "".join(ports)))
    for path in files:
        delete(path)
    if "firewalld" in firewalls.front_ends():
        run("firewall-cmd", "--reload")


def _allows(zone: str, port: int) -> bool:
    is_by_service = port == 22 and '<service name="ssh"/>' in zone
    return is_by_service or re.search(rf'<port port="{port}" protocol="tcp"/>', zone) is not None
