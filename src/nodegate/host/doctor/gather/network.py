"""Network facts: listeners, addresses and raw firewall output."""

from __future__ import annotations

import ipaddress
import json
import os
import re
import struct
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, active, enabled, need_root, read, run

LISTEN = "0A"
CLOSE_WAIT = "08"
ESTABLISHED = "01"
_FIREWALLS = {"nftables": ("nftables.service",), "ufw": ("ufw.service",), "firewalld": ("firewalld.service",),
              "iptables": ("netfilter-persistent.service", "iptables.service")}  # fmt: skip
_RULE_FILES = {"nftables": ("/etc/sysconfig/nftables.conf", "/etc/nftables.conf"),
               "iptables": ("/etc/sysconfig/iptables", "/etc/iptables/rules.v4")}  # fmt: skip
"""The rule files that each firewall's unit loads: first the RHEL family's path, then Debian's."""


def tcp_table(pid: int | str = "self") -> list[dict[str, Any]]:
    """All TCP sockets in the process's network namespace, from /proc (unprivileged)."""
    rows = []
    for name in ("tcp", "tcp6"):
        try:
            lines = read(f"/proc/{pid}/net/{name}", 64_000_000).splitlines()[1:]
        except FileNotFoundError:
            continue
        for line in lines:
            fields = line.split()
            address, _, port = fields[1].partition(":")
            rows.append(
                {
                    "address": _address(address),
                    "port": int(port, 16),
                    "state": fields[3],
                    "unread": int(fields[4].partition(":")[2], 16),
                    "inode": fields[9],
                }
            )
    return rows


def _address(text: str) -> str:
    """Decode an address from /proc/net/tcp (`0100007F` → 127.0.0.1): 32-bit words in the host's byte order."""
    fields = [int(text[offset : offset + 8], 16) for offset in range(0, len(text), 8)]
    packed = struct.pack(f"={len(fields)}I", *fields)
    address = ipaddress.ip_address(packed)
    mapped = getattr(address, "ipv4_mapped", None)
    return str(mapped or address)


@cache
def _owners() -> dict[str, dict[str, Any]]:
    if os.geteuid() != 0:
        return {}
    return socket_owners()


def socket_owners() -> dict[str, dict[str, Any]]:
    """Map socket inodes to `{"pid", "program"}`. Of several owners (a parent and its workers), the lowest pid wins
    as the oldest. Only root sees other users' sockets."""
    found: dict[str, dict[str, Any]] = {}
    for pid in sorted(map(int, filter(str.isdigit, os.listdir("/proc")))):
        try:
            program = read(f"/proc/{pid}/comm").strip()
            for handle in os.listdir(f"/proc/{pid}/fd"):
                target = os.readlink(f"/proc/{pid}/fd/{handle}")
                if target.startswith("socket:["):
                    found.setdefault(target[8:-1], {"pid": pid, "program": program})
        except OSError:  # another user's process, or it has exited
            continue
    return found


def listeners(_params: object = None) -> list[dict[str, Any]]:
    """`{"address", "port", "pid", "program"}` of each listening TCP socket; the last two are None except for root."""
    return [
        {
            "address": row["address"],
            "port": row["port"],
            **_owners().get(row["inode"], {"pid": None, "program": None}),
        }
        for row in tcp_table()
        if row["state"] == LISTEN
    ]


def addresses(_params: Mapping[str, Any]) -> list[dict[str, str]]:
    """`{"interface", "address"}` of each address, except those with host scope."""
    return [
        {"interface": link["ifname"], "address": item["local"]}
        for link in json.loads(run("ip", "-j", "addr"))
        for item in link.get("addr_info", ())
        if item.get("scope") != "host"
    ]


def nftables(_params: Mapping[str, Any]) -> dict[str, Any]:
    """The kernel's ruleset as nft's JSON, including rules loaded by firewalld and iptables-nft."""
    need_root("nft lists rules to root only")
    ruleset: dict[str, Any] = json.loads(run("nft", "-j", "list", "ruleset"))
    return ruleset


def iptables(_params: Mapping[str, Any]) -> dict[str, str]:
    """The output of `iptables-save` and `ip6tables-save`, keyed by nft's family name."""
    need_root("iptables lists rules to root only")
    return {"ip": run("iptables-save"), "ip6": run("ip6tables-save")}


def ufw(_params: Mapping[str, Any]) -> str:
    need_root("only root may query ufw")
    return run("ufw", "status", "verbose")


def firewalld(_params: Mapping[str, Any]) -> dict[str, str]:
    """The zones of a running firewalld, and which of them are in use."""
    if not active(("firewalld.service",)):
        raise Unknown("firewalld does not run")
    need_root("only root may query firewalld")
    return {
        "default": run("firewall-cmd", "--get-default-zone").strip(),
        "active": run("firewall-cmd", "--get-active-zones"),
        "zones": run("firewall-cmd", "--list-all-zones"),
    }


def firewall_at_boot(_params: Mapping[str, Any]) -> dict[str, bool]:
    on = enabled(tuple(unit for units in _FIREWALLS.values() for unit in units))
    found = {name: any(unit in on for unit in units) for name, units in _FIREWALLS.items()}
    # Check ufw.conf too: ufw's unit is enabled on installation, but loads no rules until `ufw enable` is run.
    try:
        found["ufw"] = found["ufw"] and bool(re.search(r"(?im)^ENABLED=[\"']?yes", read("/etc/ufw/ufw.conf")))
    except FileNotFoundError:
        found["ufw"] = False
    return found


def firewall_files_open(_params: Mapping[str, Any]) -> dict[str, str]:
    """Map each firewall to the rule file that it loads at boot, if that file would leave the host open.

    A file counts as open if it has no `drop`, `reject` or `include`."""
    found = {}
    for name, paths in _RULE_FILES.items():
        for path in paths:
            with suppress(FileNotFoundError):
                if not re.search(r"(?im)^[^#\n]*\b(drop|reject|include)\b", read(path, 64_000_000)):
                    found[name] = path
                break
    return found
