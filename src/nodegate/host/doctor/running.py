"""Service checks for node and gateway: liveness, sandboxing, limits, VRRP, versions, sockets and secrets. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any

from nodegate.host.doctor.facts import (
    CheckResult,
    Expect,
    HostFacts,
    Inconclusive,
    bad,
    bad_if_any,
    format_list,
    good,
)
from nodegate.host.doctor.firewall import PUBLIC_SOURCES, firewall_of, probe_host, require_known
from nodegate.host.doctor.nft import FirewallAction
from nodegate.host.rules import WANTED

_AT_BOOT = ("enabled", "enabled-runtime", "static", "alias", "generated", "indirect")
_MAX_LISTS_AGE = timedelta(days=14)
"""Older package lists cannot show that no update is pending."""
_REFRESH_LISTS = "run `apt-get update` or `dnf makecache`"
_MIN_ERROR_STATUS = 500
"""The lowest HTTP status that counts as failure; the gateway itself returns 503 for a pool without nodes."""


def node_runs(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """The node's unit is active and starts at boot, or the node runs as a process without a unit."""
    units = facts.get("units")
    if units["node"] is not None:
        return _units([units["node"]])
    if (process := facts.maybe("node")) is not None:
        return good(f"{process['name']} ({process['pid']}) runs, not as a service of systemd")
    if not _has_node(facts):
        return None
    if not facts.get("identity")["root"]:
        raise Inconclusive("needs root to see who listens; or name the node's unit with --unit")
    return bad("no node was found here, running or not; if there is one, name its unit with --unit")


def node_answers(facts: HostFacts, expect: Expect) -> CheckResult | None:
    probe = facts.get("answers")["node"]
    if probe is None and not _has_node(facts):
        return None
    return _check_local_probe(facts, probe, expect.wanted.node_port)


def gateway_runs(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    units = facts.get("units")["gateway"]
    if not units:
        return None
    return _units(units)


def gateway_answers(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """Check that the gateway responds to a request from its own host and, if one was sent, from another machine.

    A response to the other machine is enough if nothing listens locally, as with a forwarded port."""
    probe = facts.get("answers")["gateway"]
    port = expect.wanted.client_port
    if probe is None and not facts.get("units")["gateway"]:
        return None
    outside = (facts.maybe("outside") or {}).get("answers", {}).get(str(port))
    if outside is None or (probe is not None and not _check_probe(probe, port).passed):
        return _check_local_probe(facts, probe, port)
    seen = _check_probe(outside, port)
    return CheckResult(seen.passed, f"{probe_host(facts)}: {seen.text}")


def gateway_clients(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    addresses = facts.maybe("dominant_client")
    if addresses is None:
        return None
    if addresses:
        return bad(f"nearly all requests come from {format_list(addresses)}")
    return good("no private address sends nearly all requests")


def _has_node(facts: HostFacts) -> bool:
    """True if the host should run a node: it has no gateway, or its gateway's settings list a local node."""
    return bool(facts.get("expected")["node"] or not facts.get("units")["gateway"])


def _units(units: list[Mapping[str, Any]]) -> CheckResult:
    wrong = [message for unit in units if (message := _unit_problem(unit))]
    return bad_if_any(wrong, f"{format_list(unit['unit'] for unit in units)} active")


def _unit_problem(unit: Mapping[str, Any]) -> str:
    """The reason why the unit does not run now or after a reboot; empty if there is none."""
    if not unit["there"]:
        return f"there is no {unit['unit']}"
    if unit["active"] not in {"active", "reloading"}:
        result = ""
        if unit["result"] not in {"success", "", None}:
            result = f", {unit['result']}"
        return f"{unit['unit']} is {unit['active']} ({unit['state']}{result})"
    if unit["at_boot"] in _AT_BOOT:
        return ""
    return f"{unit['unit']} does not start at boot ({unit['at_boot']})"


def _check_local_probe(facts: HostFacts, probe: Any, port: int) -> CheckResult:
    """Judge `probe`, the result of a request that the host sent to its own `port` (None: nothing listens there).

    Raises Inconclusive if nothing listens on a default port and nodegate.toml is unreadable: it may set another port.
    """
    unread = (facts.maybe("expected") or {}).get("unread")
    if probe is None and unread and port in {WANTED.client_port, WANTED.node_port}:
        raise Inconclusive(unread)
    return _check_probe(probe, port)


def _check_probe(probe: Any, port: int) -> CheckResult:
    if probe is None:
        return bad(f"nobody listens on port {port}")
    if probe == "open":
        return good(f"port {port} is open")
    if isinstance(probe, int):
        return CheckResult(probe < _MIN_ERROR_STATUS, f"port {port} responds with status {probe}")
    return bad(f"port {port}: {probe}")


def node_user(facts: HostFacts, _expect: Expect) -> CheckResult:
    node = facts.get("node")
    return CheckResult(node["uid"] != 0, f"{node['name']} ({node['pid']}) runs as {node['user']}")


def node_privileges(facts: HostFacts, _expect: Expect) -> CheckResult:
    """The node has no capabilities and cannot gain any."""
    node = facts.get("node")
    wrong = ["has capabilities"] if node["capabilities"] else []
    if not node["no_new_privileges"]:
        wrong.append("may gain privileges by setuid programs")
    if wrong:
        return bad(f"{node['name']} {' and '.join(wrong)}")
    return good("no capabilities, NoNewPrivileges")


def node_sandbox(facts: HostFacts, expect: Expect) -> CheckResult:
    level = float(facts.get("node_exposure"))
    maximum = expect.wanted.sandbox_exposure
    isolation = "isolates" if level <= maximum else "hardly isolates"
    rating = f"systemd rates its exposure {level:.1f}, where 0 is safest; at most {maximum:.1f} is expected"
    return CheckResult(level <= maximum, f"the node's service {isolation} it from this server: {rating}")


def node_restart(facts: HostFacts, expect: Expect) -> CheckResult:
    unit = facts.get("node_unit")
    return _restarts(unit["unit"], unit["restart"], expect)


def _restarts(name: str, restart: str, expect: Expect) -> CheckResult:
    return CheckResult(restart in expect.wanted.restart, f"{name} has Restart={restart or 'no'}")


def node_fd_limit(facts: HostFacts, expect: Expect) -> CheckResult:
    """The running process's file descriptor limit is high enough."""
    limit = facts.get("node_descriptors")["limit"]
    wanted = expect.wanted.fd_limit
    if limit is None:
        return good("unlimited")
    return CheckResult(limit >= wanted, f"limit {limit:,}, wanted {wanted:,}")


def node_fd_use(facts: HostFacts, expect: Expect) -> CheckResult:
    found = facts.get("node_descriptors")
    if found["open"] is None:
        raise Inconclusive("needs root: before Linux 6.2 only root sees how many are open")
    if found["limit"] is None:
        return good(f"{found['open']:,} open, unlimited")
    passed = found["open"] <= expect.wanted.fd_use * found["limit"]
    return CheckResult(passed, f"{found['open']:,} of {found['limit']:,} open")


def node_close_wait(facts: HostFacts, expect: Expect) -> CheckResult:
    count = facts.get("node_sockets")["close_wait"]
    message = f"{count:,} in CLOSE_WAIT on port {expect.wanted.node_port}"
    return CheckResult(count <= expect.wanted.close_wait, message)


def node_owed(facts: HostFacts, expect: Expect) -> CheckResult:
    """Count pending requests: unread in a socket or, if inet_diag is available, read but unanswered."""
    sockets = facts.get("node_sockets")
    count = max(sockets["unread"], sockets.get("owed") or 0)
    message = (
        f"{count:,} of {sockets['established'] + sockets['close_wait']:,} connections wait for a response"
    )
    return CheckResult(count <= expect.wanted.owed, message)


def vrrp_restart(facts: HostFacts, expect: Expect) -> CheckResult | None:
    state = facts.get("keepalived")
    if state is None:
        return None
    return _restarts("keepalived", state["restart"], expect)


def vrrp_firewall(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """The firewall accepts protocol 112 from peer gateways (a rule may allow only those)."""
    state = facts.get("keepalived")
    if state is None:
        return None
    addresses = [item["address"] for item in facts.maybe("addresses") or ()]
    neighbours = [address for address in addresses if not address.startswith("fe80")]
    sources = (*PUBLIC_SOURCES, *neighbours, *(state.get("peers") or ()))
    action = firewall_of(facts).action_for(sources, protocol=expect.wanted.vrrp_protocol)
    if require_known(action, "protocol 112") is FirewallAction.ACCEPT:
        return good("protocol 112 is allowed")
    return bad("protocol 112 is dropped: every gateway takes the address")


def vrrp_address(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """Exactly one audited host holds each virtual IP."""
    state = facts.get("keepalived")
    if state is None:
        return None
    if state["addresses"] is None:
        raise Inconclusive("needs root: keepalived.conf may not be read")
    if not state["addresses"]:
        return None
    holders = facts.get("vrrp_holders")
    wrong = [
        f"{address} is held by {format_list(hosts) or 'nobody'}"
        for address, hosts in holders.items()
        if address in state["addresses"] and len(hosts) != 1
    ]
    return bad_if_any(wrong, f"{format_list(state['addresses'])}: one holder")


def haproxy_version(facts: HostFacts, expect: Expect) -> CheckResult | None:
    version = facts.get("versions")["haproxy"]
    wanted = expect.wanted.haproxy_version
    if version is None:
        return None
    if _numbers(version) >= _numbers(wanted):
        return good(version)
    return bad(f"{version}, wanted {wanted}")


def _numbers(version: str) -> tuple[int, ...]:
    """Parse a version such as `2.8.25-5cf5d06`. Raises Inconclusive if it has no numbers."""
    numbers = tuple(map(int, re.findall(r"\d+", version.partition("-")[0])))
    if not numbers:
        raise Inconclusive(f"{version!r} is not a version")
    return numbers


def haproxy_fixes(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """HAProxy has the latest fixes: a package has no pending update, and any other build is not too old."""
    versions = facts.get("versions")
    if versions["haproxy"] is None:
        return None
    package = facts.maybe("haproxy_package")
    if package is not None and package["version"] == versions["haproxy"]:
        return _package_updates(package)
    if "haproxy_fault" not in versions:
        return None
    if versions["haproxy_fault"] is not None:
        return bad(versions["haproxy_fault"])
    # Raise Inconclusive if it is unknown whether HAProxy is from a package. nodegate never warns about the age of a
    # packaged HAProxy, so the absence of a warning would prove nothing.
    facts.get("haproxy_package")
    return good(versions["haproxy"])


def _package_updates(package: Mapping[str, Any]) -> CheckResult:
    version = package["version"]
    if "unknown" in package:
        raise Inconclusive(package["unknown"])
    if package["update"] is not None:
        return bad(f"{version} is installed, and the update to {package['update']} is pending")
    if not package["offered"]:
        raise Inconclusive(f"no package list has {version}: check the repositories, and {_REFRESH_LISTS}")
    age = timedelta(seconds=package["lists_age"])
    if age > _MAX_LISTS_AGE:
        raise Inconclusive(f"the package lists are {age.days} days old: {_REFRESH_LISTS}")
    return good(f"{version}, no update is pending")


def nodegate_version(facts: HostFacts, expect: Expect) -> CheckResult | None:
    version = facts.get("versions")["nodegate"]
    if version is None or not expect.version:
        return None
    if version == expect.version:
        return good(version)
    return bad(f"{version}, here {expect.version}")


def socket_modes(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """Other users cannot write to the control sockets."""
    found = facts.get("sockets")
    if not found:
        return None
    loose = _too_permissive((item for item in found if not item["shielded"]), expect.wanted.socket_mode)
    return bad_if_any(loose, f"{len(found)} closed")


def secret_modes(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """Files with secrets are accessible to their owners only."""
    files = facts.get("secrets")["files"]
    closed = facts.get("secrets")["closed"]
    loose = _too_permissive(files, expect.wanted.secret_mode)
    if not files and not closed:
        return None
    return bad_if_any(loose, f"{len(files) + len(closed)} files closed")


def _too_permissive(items: Iterable[Mapping[str, Any]], unwanted: int) -> list[str]:
    return [f"{item['path']} ({item['mode']:04o})" for item in items if item["mode"] & unwanted]
