"""Preflight checks that refuse to change a host, above all if the operator would be locked out. Read-only."""

from __future__ import annotations

import fnmatch
import ipaddress
import json
import os
import platform
import re
import shutil
import socket
import sys
import time
from collections.abc import Iterator

from .facts import Item, at, keys_of, names_in, os_release, output, text_of, user, without_comment
from .firewalls import (
    NFTABLES,
    UFW_RULES,
    default_zone,
    front_ends,
    is_hardened,
    keeps_ruleset,
    owners_ruleset,
    protocol_and_port,
    starts_at_boot,
    ufw_runs,
    unsaved_settings,
    zones,
)
from .listeners import Listener, listeners
from .sshd import next_login_options, ports_in, present_login, values_of

SSHD_CONFIG = "/etc/ssh/sshd_config"
DROP_INS = "/etc/ssh/sshd_config.d"
MIN_PYTHON = (3, 11)
"""nodegate's own `requires-python`."""
APT_CACHE_SECONDS = 3600
"""Package lists count as fresh up to this age."""


def refusals(wanted: Item, packages: list[str], *, is_waiting: bool = False) -> Iterator[str]:
    """Yield each reason not to provision this host. `packages` are those that have yet to be installed.

    `is_waiting` means that the old SSH access stays open for now, so the checks against a lockout at login are skipped.
    """
    yield from system_refusals()
    yield from room_refusals()
    yield from software_refusals(wanted)
    yield from library_refusals(wanted["needs"].get("glibc", {}), os.confstr("CS_GNU_LIBC_VERSION") or "")
    yield from wheel_refusals(wanted["pip"], platform.machine())
    yield from package_refusals(packages)
    yield from firewall_refusals(wanted)
    yield from () if is_waiting else login_refusals(wanted)
    yield from source_refusals(wanted)
    yield from sshd_refusals(wanted)
    yield from address_refusals(wanted)


def system_refusals() -> Iterator[str]:
    system = os_release()
    family = f"{system.get('ID', '')} {system.get('ID_LIKE', '')}".split()
    if "debian" not in family:
        yield f"this is {system.get('PRETTY_NAME', 'an unknown system')}: only Debian and its derivatives are supported"
    if not os.path.isdir(at("/run/systemd/system")):
        yield "systemd is not the first process here, and everything is run by its units"
    if not os.path.isdir("/sys/class/net") or os.geteuid() != 0:
        yield "root privileges are needed"
    if not is_hardened() and not shutil.which("ss"):
        yield "without ss it is unknown which services the firewall would cut off: `apt-get install iproute2`"


def address_refusals(wanted: Item) -> Iterator[str]:
    """Check that the host has the addresses to which its services bind."""
    for address in wanted["needs"].get("addresses", ()):
        try:
            with socket.socket(
                socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM
            ) as probe:
                probe.bind((address, 0))
                # Connect too, because with ip_nonlocal_bind any address can be bound. A UDP connect sends nothing.
                probe.connect(probe.getsockname())
        except OSError:
            yield (
                f"{address} is on none of this host's interfaces, as behind NAT: in its entry in hosts, set `own` to "
                "the address from `ip address` at which the other hosts reach it"
            )


def room_refusals() -> Iterator[str]:
    """Check free space: a disk that fills up mid-run leaves the host half provisioned."""
    # The free space required, in MB. The first run on a host needs more, because it installs packages.
    needed = 50 if os.path.exists(at("/var/lib/nodehost/made.json")) else 1500
    found = {}
    for path in ("/etc", "/opt", "/usr", "/var/lib"):
        if os.path.isdir(at(path)):
            facts = os.statvfs(at(path))
            found[facts.f_fsid] = (path, facts.f_bavail * facts.f_frsize // 1_000_000)
    for path, free in found.values():
        if free < needed:
            yield f"only {free} MB are free at {path}, and {needed} are needed: free some space first"


def software_refusals(wanted: Item) -> Iterator[str]:
    """Yield a refusal for each prerequisite that the host lacks: a recent Python, a program or a network interface."""
    if wanted["pip"] and sys.version_info < MIN_PYTHON:
        found, needed = (".".join(map(str, version[:2])) for version in (sys.version_info, MIN_PYTHON))
        yield (
            f"the gateway needs Python {needed} or newer, and this host has {found}: use Debian 12, Ubuntu 24.04 or "
            "newer, or install nodegate yourself and name it in gateway.program"
        )
    provided = {item["path"] for item in (*wanted["files"], *wanted["uploads"])}
    for setting, path in wanted["needs"]["programs"].items():
        if path not in provided and not os.access(at(path), os.X_OK):
            yield f"{setting} is {path}, and there is no such program: install it first"
    for interface in wanted["needs"]["interfaces"]:
        if not re.search(rf"(?m)^\s*{re.escape(interface)}:", text_of("/proc/net/dev")):
            yield f"keepalived.interface is {interface}, and there is no such interface: see `ip link`"


def library_refusals(needed: Item, installed: str) -> Iterator[str]:
    """Check that the uploaded programs can start. `installed` is like `glibc 2.36`."""
    version = [int(part) for part in re.findall(r"\d+", installed)[:2]]
    for program, (major, minor) in needed.items():
        if [major, minor] > version:
            yield (
                f"{program} needs glibc {major}.{minor}, and this host has {installed}: use a newer system "
                "(Debian 13 has 2.41), or build the program on this one"
            )


def wheel_refusals(requirement: str, machine: str) -> Iterator[str]:
    """Yield a refusal if the nodegate wheel in `requirement` is not built for the CPU architecture `machine`.

    pip would notice that too, but only after the host has been changed."""
    found = re.search(r"([^/\s]+-manylinux_\d+_\d+_)([\w.]+)\.whl", requirement)
    if found is None:
        return
    offered = re.sub(r"manylinux_\d+_\d+_", "", found[2]).split(".")
    if machine not in offered:
        yield (
            f"this host's architecture is {machine}, and nodegate's wheel is for {' and '.join(offered)}: put "
            f"{found[1]}{machine}.whl next to the fleet file, and name no wheel in gateway.package"
        )


def package_refusals(packages: list[str]) -> Iterator[str]:
    """Check that apt knows the packages. Outdated lists prove nothing; the installation then updates them."""
    lists = at("/var/lib/apt/lists")
    if not packages or not any("_Packages" in name for name in names_in("/var/lib/apt/lists")):
        return
    if time.time() - os.stat(lists).st_mtime < APT_CACHE_SECONDS:
        known = re.findall(r"(?m)^(\S+):$", output("apt-cache", "policy", *packages))
        for name in sorted(set(packages) - set(known)):
            yield f"apt has no package {name}: add its repository and run `apt-get update`, or name another one"


def firewall_refusals(wanted: Item) -> Iterator[str]:
    """Check that one firewall alone is in charge: two independent ones eventually lock everybody out."""
    active = front_ends()
    if "firewalld" not in active and starts_at_boot("firewalld"):
        yield (
            "firewalld is stopped but enabled, and would lock you out at the next boot: start it to keep it, or "
            "`systemctl disable firewalld`"
        )
    if len(active) > 1:
        yield "both firewalld and ufw are on: `ufw disable`, or `systemctl disable --now firewalld`"
    elif active:
        if active == ["ufw"]:
            yield from ufw_refusals(wanted)
        else:
            yield from firewalld_refusals(wanted)
        for unit in filter(starts_at_boot, ("nftables", "netfilter-persistent")):
            yield f"{unit} starts at boot beside {active[0]}, and may replace its rules: `systemctl disable {unit}`"
    else:
        yield from boot_rule_refusals(wanted)
    for table in foreign_drops(output("nft", "-j", "list", "chains")):
        if "ufw" in active and table in {"ip filter", "ip6 filter"}:
            continue
        yield (
            f"nftables' table {table} drops incoming traffic, even if nodegate's table allows it: move its rules to "
            f"firewall.open, out of /etc/nftables.conf, and `nft delete table {table}`"
        )


def boot_rule_refusals(wanted: Item) -> Iterator[str]:
    """Check that the owner's boot-time rules do not drop incoming traffic. They may differ from the running rules."""
    if starts_at_boot("netfilter-persistent"):
        for path in filter(drops_input, ("/etc/iptables/rules.v4", "/etc/iptables/rules.v6")):
            yield (
                f"netfilter-persistent loads {path} at each boot, which drops incoming traffic: move its rules to "
                "firewall.open, and `systemctl disable netfilter-persistent`"
            )
    if keeps_ruleset(wanted) and drops_by_default(owners_ruleset()):
        yield (
            f"{NFTABLES} drops traffic by default, and could lock you out at the next boot: move its open ports to "
            "firewall.open, and take that drop out"
        )


def ufw_refusals(wanted: Item) -> Iterator[str]:
    if not ufw_runs():
        yield "ufw is enabled but not running, so a rollback could lock you out: `ufw enable` or `ufw disable` first"
    for path in ("/etc/ufw/user.rules", "/etc/ufw/user6.rules"):
        if UFW_RULES not in text_of(path):
            yield f"{path} is missing or was not written by ufw"
    for opening in wanted["openings"]:
        protocol, port = protocol_and_port(opening)
        if port or output("ufw", "--dry-run", "allow", "proto", protocol, "from", "192.0.2.1"):
            continue
        if protocol == "vrrp":
            yield "this ufw cannot allow VRRP, which keepalived needs: upgrade it, or `ufw disable`"
        else:
            yield (
                f"this ufw cannot allow {opening['port']}/ip, which you keep: `ufw disable`, or allow it in "
                "/etc/ufw/before.rules and move it to give_up"
            )


def firewalld_refusals(wanted: Item) -> Iterator[str]:
    if wanted["trusted_interfaces"]:
        yield "firewalld decides by zones: remove firewall.trusted_interfaces, and put them into its zone `trusted`"
    if default_zone() not in zones():
        yield "firewalld runs but lists no zones: see `firewall-cmd --state`"
        return
    if not os.path.isdir(at("/usr/lib/firewalld/policies")):
        yield "this firewalld has no policies: upgrade it to 0.9 or newer, or `systemctl disable --now firewalld`"
    if zones()[default_zone()]["target"] == ["ACCEPT"]:
        yield f"firewalld's default zone {default_zone()} accepts everything: choose another one, such as public"
    if unsaved := list(unsaved_settings()):
        yield (
            f"firewalld would lose {', '.join(unsaved[:4])} in a reload, and a rollback could lock you out: "
            "`firewall-cmd --runtime-to-permanent` first"
        )


def drops_input(path: str) -> bool:
    """True if an `iptables-save` file drops incoming packets by policy or by a catch-all rule."""
    return re.search(r"^(:INPUT DROP|-A INPUT -j (DROP|REJECT))\b", text_of(path), re.MULTILINE) is not None


def drops_by_default(ruleset: str) -> bool:
    """True if a chain in the nftables text, other than a forward chain, drops by policy or by a catch-all rule."""
    catch_all = r'(?m)(^|[;{])\s*((policy|counter|log|prefix|packets|bytes|\d+|"[^"]*")\s+)*(drop|reject)\b'
    chains = re.split(r"\bchain\s", ruleset)
    return any(re.search(catch_all, chain) for chain in chains if not re.search(r"hook\s+forward", chain))


def foreign_drops(chains: str) -> list[str]:
    """List the nftables tables, other than provisioning's own, whose input chain has the policy `drop`.

    `chains` is the output of `nft -j list chains`."""
    try:
        entries = []
        if chains:
            entries = json.loads(chains)["nftables"]
    except (ValueError, KeyError):
        return []
    inputs = [entry["chain"] for entry in entries if entry.get("chain", {}).get("hook") == "input"]
    drops = [chain for chain in inputs if chain.get("policy") == "drop" and chain["table"] != "nodehost"]
    return [f"{chain['family']} {chain['table']}" for chain in drops]


def login_refusals(wanted: Item) -> Iterator[str]:
    """Check that the operator can still log in once passwords and root login are disabled."""
    admin = wanted["admin"]
    own = wanted["own_key"]
    given = [without_comment(key) for key in wanted["admin_keys"]]
    keys = given or keys_of(admin)  # if ssh.keys lists any keys, all others are removed
    if user(admin) is None and not given:
        yield f"there is no user {admin}; name public keys in ssh.keys, and it is made"
    elif not keys:
        yield (
            f"user {admin} has no key in ~/.ssh/authorized_keys, and only keys will be accepted: you would be locked "
            f"out. `ssh-copy-id {admin}@…` first, or name public keys in ssh.keys"
        )
    elif own and own not in keys:
        yield f"ssh.key is not among the keys of {admin}: you would be locked out. Name its public part in ssh.keys"
    # The role grants sudo itself if it creates, or created, the user.
    if not sudo_file(wanted) and "not allowed" in output("sudo", "-n", "-l", "-U", admin):
        yield f"user {admin} may not use sudo, and root login will be disabled: `usermod -aG sudo {admin}` first"


def source_refusals(wanted: Item) -> Iterator[str]:
    client = present_login().client
    if client and wanted["ssh_from"] and not inside(client, wanted["ssh_from"]):
        yield f"firewall.ssh_from does not include {client}, where you come from: you would be locked out"


def inside(address: str, networks: list[str]) -> bool:
    known = ipaddress.ip_address(address.partition("%")[0])
    mapped = getattr(known, "ipv4_mapped", None) or known
    return any(mapped in ipaddress.ip_network(network) for network in networks)


def sshd_refusals(wanted: Item) -> Iterator[str]:
    """Check for sshd settings that would override the role's or block the next login."""
    main = text_of(SSHD_CONFIG)
    if not re.search(rf"^\s*Include\s+.*{re.escape(DROP_INS)}/\*\.conf", main, re.MULTILINE | re.IGNORECASE):
        yield f"{SSHD_CONFIG} does not include {DROP_INS}/*.conf; add `Include {DROP_INS}/*.conf` as its first line"
    drop_ins = [f"{DROP_INS}/{file}" for file in names_in(DROP_INS) if file.endswith(".conf")]
    for path in (SSHD_CONFIG, *drop_ins):
        for port in ports_in(text_of(path)) if path != wanted["sshd_file"] else ():
            if port != wanted["ssh_port"]:
                remedy = "take it out" if port == 22 else f"set `ssh_port = {port}` for this host"
                yield f"{path} sets `Port {port}`, which would stay open beside {wanted['ssh_port']}: {remedy}"
    yield from override_refusals(wanted, main, drop_ins)
    yield from port_refusals(wanted["ssh_port"], listeners())
    options = next_login_options(wanted)
    yield from allowed_refusals(wanted["admin"], options)
    yield from method_refusals(wanted["admin"], options)


def override_refusals(wanted: Item, main: str, drop_ins: list[str]) -> Iterator[str]:
    """Check the files that sshd reads before the role's, because the first value of an option wins."""
    ours = "".join(item["content"] for item in wanted["guarded"] if item["path"] == wanted["sshd_file"])
    earlier = {SSHD_CONFIG: re.split(r"(?im)^\s*Include\s", main)[0]}
    earlier.update({path: text_of(path) for path in drop_ins if path < wanted["sshd_file"]})
    for option, value in re.findall(r"(?m)^(\w+) (yes|no)$", ours):
        for path, text in earlier.items():
            found = re.search(rf"(?im)^\s*{option}[\s=]+(\S+)", re.split(r"(?im)^\s*Match\s", text)[0])
            if found and found[1].lower() != value:
                yield f"{path} sets `{option} {found[1]}`, which would override `{value}`: take it out"


def port_refusals(port: int, found: list[Listener]) -> Iterator[str]:
    """Check that SSH can bind its port."""
    programs = {each.program for each in found if each.name == f"{port}/tcp" and each.program}
    for program in sorted(programs - {"sshd", "systemd"}):
        yield f"{program} listens on port {port}, which SSH is to use: choose another ssh.port"


def allowed_refusals(admin: str, options: str) -> Iterator[str]:
    """Check that the lists of users and groups in the output of `sshd -T` admit the administrator."""
    groups = output("id", "-Gn", admin).split() or [admin, "sudo"]
    for kind, names in (("Users", [admin]), ("Groups", groups)):
        allowed = [each.partition("@")[0] for each in values_of(f"allow{kind.lower()}", options)]
        if allowed and not any(fnmatch.filter(names, pattern) for pattern in allowed):
            yield f"sshd's Allow{kind} leaves out {admin}: you would be locked out"
        if any(fnmatch.filter(names, pattern) for pattern in values_of(f"deny{kind.lower()}", options)):
            yield f"sshd's Deny{kind} names {admin}: you would be locked out"


def method_refusals(admin: str, options: str) -> Iterator[str]:
    """Check that the administrator needs no password or code, since hardening turns those off."""
    methods = values_of("authenticationmethods", options)
    if methods and all(re.search("password|keyboard-interactive", each) for each in methods):
        yield f"sshd's AuthenticationMethods asks {admin} for more than a key: you would be locked out"


def sudo_file(wanted: Item) -> bool:
    """True if provisioning manages the administrator's sudoers file, which it does only for a user that it creates."""
    return user(wanted["admin"]) is None or os.path.exists(at(wanted["sudo_file"]))
