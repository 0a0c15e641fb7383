"""Access checks: firewall, port reachability and SSH. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.host.doctor.exposure import has_exposure_check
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
from nodegate.host.doctor.firewall import (
    UNUSED_PORT,
    external_state,
    firewall_of,
    is_published,
    kernel_rules,
    listens,
    probe_host,
    require_known,
)
from nodegate.host.doctor.nft import FirewallAction
from nodegate.host.doctor.published import published_ports


def firewall_default_drop(facts: HostFacts, _expect: Expect) -> CheckResult:
    firewall = firewall_of(facts)
    if require_known(firewall.tcp(UNUSED_PORT), "unnamed ports") is FirewallAction.DROP:
        return good(f"{firewall.name} drops")
    loaded = firewall.ruleset is not None and firewall.ruleset.filters()
    if loaded or firewall.ufw:
        return bad(f"{firewall.name} accepts by default")
    return bad("no firewall is active")


def firewall_persistent(facts: HostFacts, _expect: Expect) -> CheckResult:
    units = [name for name, on in facts.get("firewall_at_boot").items() if on]
    if len(units) > 1:
        return bad(f"{format_list(units)} all start at boot, and replace or block each other's rules")
    if not units:
        return bad("no firewall's unit is enabled")
    if path := (facts.maybe("firewall_files_open") or {}).get(units[0]):
        return bad(f"{units[0]} loads {path} at boot, which drops nothing")
    return good(f"{units[0]} at boot")


def firewall_published(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """Check that no port forwarded past the firewall, as by Docker, is reachable, except the gateway's client port.

    A port counts as unreachable if a connection attempt from another machine got no reply."""
    ruleset = kernel_rules(facts)
    if ruleset is None:
        facts.get("nftables")  # raises Inconclusive with the reason why the fact is unknown
    if ruleset is None or not (ports := published_ports(ruleset)):
        return None
    reachable = [
        each
        for each in ports
        if (each.first, each.last, each.protocol)
        != (expect.wanted.client_port, expect.wanted.client_port, "tcp")
        and not (str(each) == f"{each.first}/tcp" and external_state(facts, each.first) == "filtered")
    ]
    if reachable:
        return bad(f"published past the firewall: {format_list(reachable, 100)}")
    return good("no published port but the gateway's is reachable")


def firewall_admin_closed(facts: HostFacts, expect: Expect) -> CheckResult:
    return _closed(facts, expect.wanted.admin_port)


def firewall_node_closed(facts: HostFacts, expect: Expect) -> CheckResult:
    return _closed(facts, expect.wanted.node_port)


def _closed(facts: HostFacts, port: int) -> CheckResult:
    """Check that the public cannot reach `port`, using listeners, firewall rules and a connection test from outside.

    If the rules drop public sources, the check passes even if the test connected: its address may be allowlisted. If
    the test could not connect, the check passes whatever the rules say.
    """
    external = external_state(facts, port)
    published = is_published(kernel_rules(facts), port)
    if not listens(facts, port) and external != "open" and not published:
        return good(f"port {port} has no listener beyond loopback")
    try:
        action = firewall_of(facts).tcp(port)
    except Inconclusive:
        if external is None:
            raise
        action = FirewallAction.UNKNOWN
    if action is FirewallAction.DROP:
        allowed = f"; {probe_host(facts)} is allowed" if external == "open" else ""
        return good(f"the firewall drops public traffic on {port}{allowed}")
    if external == "open":
        return bad(f"{probe_host(facts)} reached port {port}")
    if external in {"filtered", "refused"}:
        return good(f"{probe_host(facts)} did not reach port {port} ({external})")
    require_known(action, f"port {port}")
    return bad(f"the firewall lets everybody reach port {port}")


def firewall_clients_open(facts: HostFacts, expect: Expect) -> CheckResult | None:
    """Check that clients can reach the gateway's port.

    Skipped if nothing listens on it, unless this is a gateway host on which the port is open through port forwarding.
    """
    port = expect.wanted.client_port
    external = external_state(facts, port)
    nobody_listens = all(item["port"] != port for item in facts.get("listeners"))
    if nobody_listens and not (external == "open" and facts.get("units")["gateway"]):
        return None
    if external == "open":
        return good(f"{probe_host(facts)} reached port {port}")
    if not listens(facts, port):
        return bad(f"the gateway listens on port {port} on loopback only")
    if external in {"filtered", "refused"}:
        return bad(f"{probe_host(facts)} did not reach port {port} ({external})")
    action = require_known(firewall_of(facts).tcp(port), f"port {port}")
    if action is FirewallAction.ACCEPT:
        return good(f"port {port} is allowed")
    return bad(f"the firewall drops port {port}")


def firewall_ssh_open(facts: HostFacts, _expect: Expect) -> CheckResult:
    ports = sorted({int(item["port"]) for item in facts.get("ssh_listeners")})
    firewall = firewall_of(facts)
    actions = {port: firewall.tcp(port) for port in ports}
    if allowed_ports := [port for port, action in actions.items() if action is FirewallAction.ACCEPT]:
        return good(f"port {format_list(allowed_ports)} is allowed")
    if external := [port for port in ports if external_state(facts, port) == "open"]:
        return good(f"{probe_host(facts)} reached port {format_list(external)}; public traffic is dropped")
    if FirewallAction.UNKNOWN in actions.values():
        raise Inconclusive("the rules for SSH use matches that are not understood here")
    hint = "an allowlisted address may still get through"
    return bad(f"no rule lets anybody reach SSH on {format_list(ports)}; {hint}")


def api_exposed(facts: HostFacts, expect: Expect) -> CheckResult | None:
    if not has_exposure_check(expect.kind):
        return None
    found = facts.get("exposed")
    if not found["asked"]:
        return good("no API port is public")
    ports = format_list(found["asked"])
    if found["commands"]:
        return bad(f"port {ports} accepts {format_list(found['commands'], 8)}")
    return good(f"closed on port {ports}")


def ssh_root_login(facts: HostFacts, expect: Expect) -> CheckResult:
    value = _option(facts, "permitrootlogin")
    by_key = value in {"prohibit-password", "without-password", "forced-commands-only"}
    suffix = ""
    if by_key:
        suffix = " (by key)"
    text = f"PermitRootLogin {value}{suffix}"
    return CheckResult(value == expect.wanted.ssh_permit_root_login, text)


def ssh_passwords(facts: HostFacts, expect: Expect) -> CheckResult:
    """Check that SSH refuses passwords, both in its configuration and in the methods that the running sshd offers."""
    offers = facts.maybe("ssh_offers") or ()
    if weak := [word for word in offers if word in {"password", "keyboard-interactive"}]:
        return bad(f"the daemon offers {format_list(weak)}")
    wanted = {
        "passwordauthentication": expect.wanted.ssh_password_authentication,
        "kbdinteractiveauthentication": expect.wanted.ssh_kbd_interactive_authentication,
        "permitemptypasswords": expect.wanted.ssh_permit_empty_passwords,
    }
    try:
        found = {name: _option(facts, name) for name in wanted}
    except Inconclusive:
        if offers:
            return good(f"the daemon offers {format_list(offers)} only")
        raise
    wrong = [f"{name} {value}" for name, value in found.items() if value != wanted[name]]
    return bad_if_any(wrong, "keys only")


def ssh_keys(facts: HostFacts, expect: Expect) -> CheckResult:
    """Key login works, and only the owners can write the key files."""
    if _option(facts, "pubkeyauthentication") != expect.wanted.ssh_pubkey_authentication:
        return bad("PubkeyAuthentication is off")
    files = facts.get("ssh_keys")
    if loose := sorted({path for file in files for path in file["loose"]}):
        return bad(f"others may write {format_list(loose)}")
    users = sorted({file["user"] for file in files if file["keys"]})
    if not users:
        return bad("no user has an authorized key: without passwords nobody can log in")
    return good(f"keys of {format_list(users)}")


def ssh_port(facts: HostFacts, expect: Expect) -> CheckResult:
    """Check the daemon's actual ports, not the configured ones."""
    ports = _ports(facts)
    wanted = expect.ssh_port
    if wanted is None:
        if 22 in ports:
            return bad("listens on 22")
        return good(f"port {_format_ports(ports)}")
    if ports == [wanted]:
        return good(f"port {wanted}")
    return bad(f"listens on {_format_ports(ports)}, not on {wanted} alone")


def ssh_daemon(facts: HostFacts, _expect: Expect) -> CheckResult:
    configured = sorted({int(word) for word in facts.get("ssh_config")["port"]})
    ports = _ports(facts)
    if configured != ports:
        return bad(f"listens on {_format_ports(ports)}, the files say {_format_ports(configured)}")
    running = facts.get("ssh_daemon")
    if later := [path for path, changed in running["changed"].items() if changed > running["read_at"] + 1]:
        return bad(f"{format_list(later)} changed after the daemon last read it")
    return good("read all its files")


def selinux_ssh_port(facts: HostFacts, _expect: Expect) -> CheckResult | None:
    """Check that SELinux labels all of SSH's ports `ssh_port_t`, without which sshd may not listen on them.

    Permissive mode is checked too, because the host may be enforcing after a reboot."""
    state = facts.get("selinux")
    if state is None or state["mode"] == "disabled":
        return None
    ports = sorted({int(word) for word in facts.get("ssh_config")["port"]})
    if ports == [22]:
        labelled = [(22, 22)]
    else:
        labelled = facts.get("selinux_ssh_ports")
    if missing := [port for port in ports if not any(low <= port <= high for low, high in labelled)]:
        return bad(f"port {_format_ports(missing)} is not labelled ssh_port_t")
    return good(f"port {_format_ports(ports)} is labelled ssh_port_t")


def ssh_tries(facts: HostFacts, expect: Expect) -> CheckResult:
    max_tries = int(_option(facts, "maxauthtries"))
    grace = int(_option(facts, "logingracetime"))
    passed = max_tries <= expect.wanted.ssh_max_auth_tries and 0 < grace <= expect.wanted.ssh_login_grace_time
    return CheckResult(passed, f"MaxAuthTries {max_tries}, LoginGraceTime {grace}")


def ssh_records(facts: HostFacts, _expect: Expect) -> CheckResult:
    """sshd logs logins, and the log survives a reboot."""
    level = _option(facts, "loglevel").upper()
    if level in {"QUIET", "FATAL", "ERROR"}:
        return bad(f"LogLevel {level}: logins are not logged")
    if facts.get("journal_kept"):
        return good("logged and kept")
    return bad("the journal is lost at each reboot")


def ssh_x11(facts: HostFacts, expect: Expect) -> CheckResult:
    value = _option(facts, "x11forwarding")
    if value == expect.wanted.ssh_x11_forwarding:
        return good("off")
    return bad(f"X11Forwarding {value}")


def _option(facts: HostFacts, name: str) -> str:
    values = facts.get("ssh_config").get(name)
    if not values:
        raise Inconclusive(f"`sshd -T` says nothing about {name}")
    return str(values[-1])


def _ports(facts: HostFacts) -> list[int]:
    found = sorted({int(item["port"]) for item in facts.get("ssh_listeners")})
    if not found:
        raise Inconclusive("no SSH daemon listens")
    return found


def _format_ports(ports: Iterable[int]) -> str:
    return ", ".join(map(str, ports))
