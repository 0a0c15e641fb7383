"""Rules about who gets in: the firewall, who reaches which port, and SSH, judged. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from nodegate.tools.host.doctor.exposure import can_be_asked
from nodegate.tools.host.doctor.facts import Expect, Facts, Unsure, Verdict, bad, good, listed
from nodegate.tools.host.doctor.firewall import UNUSED_PORT, firewall_of, known, listens, outsider, reached
from nodegate.tools.host.doctor.nft import Ruleset, Way


def firewall_default_drop(facts: Facts, _expect: Expect) -> Verdict:
    firewall = firewall_of(facts)
    if known(firewall.tcp(UNUSED_PORT), "unnamed ports") is Way.DROP:
        return good(f"{firewall.name} drops")
    loaded = firewall.ruleset is not None and firewall.ruleset.filters()
    return bad(f"{firewall.name} accepts by default" if loaded or firewall.ufw else "no firewall is active")


def firewall_persistent(facts: Facts, _expect: Expect) -> Verdict:
    units = [name for name, on in facts.get("firewall_at_boot").items() if on]
    if len(units) > 1:
        return bad(f"{listed(units)} all start at boot, and replace or block each other's rules")
    return good(f"{listed(units)} at boot") if units else bad("no firewall's unit is enabled")


def firewall_admin_closed(facts: Facts, expect: Expect) -> Verdict:
    return _closed(facts, expect.wanted.admin_port)


def firewall_node_closed(facts: Facts, expect: Expect) -> Verdict:
    return _closed(facts, expect.wanted.node_port)


def _closed(facts: Facts, port: int) -> Verdict:
    """Held together: who listens, what the rules say, and what happened to a connection from outside.

    A connection that came through from an address of the operator's own proves nothing about strangers when the
    rules drop those; one that did not come through proves more than the rules.
    """
    met, rules = reached(facts, port), facts.maybe("nftables")
    published = rules is not None and Ruleset.of(rules).forwards(port)
    if not listens(facts, port) and met != "open" and not published:
        return good(f"nobody listens on {port} but for this host itself")
    try:
        way = firewall_of(facts).tcp(port)
    except Unsure:
        if met is None:
            raise
        way = Way.UNKNOWN
    if way is Way.DROP:
        allowed = f"; {outsider(facts)} may" if met == "open" else ""
        return good(f"the firewall drops strangers on {port}{allowed}")
    if met == "open":
        return bad(f"{outsider(facts)} reached port {port}")
    if met in {"filtered", "refused"}:
        return good(f"{outsider(facts)} did not reach port {port} ({met})")
    known(way, f"port {port}")
    return bad(f"the firewall lets everybody reach port {port}")


def firewall_clients_open(facts: Facts, expect: Expect) -> Verdict | None:
    """Concerns only hosts where a gateway listens, or has its port mapped."""
    port = expect.wanted.client_port
    met = reached(facts, port)
    nobody_listens = all(item["port"] != port for item in facts.get("listeners"))
    if nobody_listens and not (met == "open" and facts.get("units")["gateway"]):
        return None
    if met == "open":
        return good(f"{outsider(facts)} reached port {port}")
    if not listens(facts, port):
        return bad(f"the gateway listens on port {port} for this host alone")
    if met in {"filtered", "refused"}:
        return bad(f"{outsider(facts)} did not reach port {port} ({met})")
    way = known(firewall_of(facts).tcp(port), f"port {port}")
    return good(f"port {port} is let in") if way is Way.ACCEPT else bad(f"the firewall drops port {port}")


def firewall_ssh_open(facts: Facts, _expect: Expect) -> Verdict:
    """Whether the next login comes through."""
    ports = sorted({int(item["port"]) for item in facts.get("ssh_listeners")})
    firewall = firewall_of(facts)
    ways = {port: firewall.tcp(port) for port in ports}
    if let_in := [port for port, way in ways.items() if way is Way.ACCEPT]:
        return good(f"port {listed(let_in)} is let in")
    if met := [port for port in ports if reached(facts, port) == "open"]:
        return good(f"{outsider(facts)} reached port {listed(met)}; strangers are dropped")
    if Way.UNKNOWN in ways.values():
        raise Unsure("the rules for SSH use matches that are not understood here")
    words = "an allowed address would pass unseen here"
    return bad(f"no rule lets anybody reach SSH on {listed(ports)}; {words}")


def api_exposed(facts: Facts, expect: Expect) -> Verdict | None:
    if not can_be_asked(expect.kind):
        return None
    found = facts.get("exposed")
    if not found["asked"]:
        return good("no API port answers strangers")
    ports = listed(found["asked"])
    if found["commands"]:
        return bad(f"port {ports} answers {listed(found['commands'], 8)}")
    return good(f"closed on port {ports}")


def ssh_root_login(facts: Facts, expect: Expect) -> Verdict:
    value = _option(facts, "permitrootlogin")
    by_key = value in {"prohibit-password", "without-password", "forced-commands-only"}
    text = f"PermitRootLogin {value}{' (by key)' if by_key else ''}"
    return Verdict(value == expect.wanted.ssh_permit_root_login, text)


def ssh_passwords(facts: Facts, expect: Expect) -> Verdict:
    """What the files say, and what the running daemon offers to somebody without a key."""
    offers = facts.maybe("ssh_offers") or ()
    if weak := [word for word in offers if word in {"password", "keyboard-interactive"}]:
        return bad(f"the daemon offers {listed(weak)}")
    wanted = {
        "passwordauthentication": expect.wanted.ssh_password_authentication,
        "kbdinteractiveauthentication": expect.wanted.ssh_kbd_interactive_authentication,
        "permitemptypasswords": expect.wanted.ssh_permit_empty_passwords,
    }
    try:
        found = {name: _option(facts, name) for name in wanted}
    except Unsure:
        if offers:
            return good(f"the daemon offers {listed(offers)} only")
        raise
    wrong = [f"{name} {value}" for name, value in found.items() if value != wanted[name]]
    return bad(listed(wrong)) if wrong else good("keys only")


def ssh_keys(facts: Facts, expect: Expect) -> Verdict:
    """Whether keys work, and who else may write them."""
    if _option(facts, "pubkeyauthentication") != expect.wanted.ssh_pubkey_authentication:
        return bad("PubkeyAuthentication is off")
    files = facts.get("ssh_keys")
    if loose := sorted({path for file in files for path in file["loose"]}):
        return bad(f"others may write {listed(loose)}")
    able = sorted({file["user"] for file in files if file["keys"]})
    if not able:
        return bad("no user has an authorized key: without passwords nobody can log in")
    return good(f"keys of {listed(able)}")


def ssh_port(facts: Facts, expect: Expect) -> Verdict:
    """Where the daemon listens, not where the files say."""
    ports, wanted = _ports(facts), expect.ssh_port
    if wanted is None:
        return bad("listens on 22") if 22 in ports else good(f"port {_words(ports)}")
    if ports == [wanted]:
        return good(f"port {wanted}")
    return bad(f"listens on {_words(ports)}, not on {wanted} alone")


def ssh_daemon(facts: Facts, _expect: Expect) -> Verdict:
    configured = sorted({int(word) for word in facts.get("ssh_config")["port"]})
    ports = _ports(facts)
    if configured != ports:
        return bad(f"listens on {_words(ports)}, the files say {_words(configured)}")
    running = facts.get("ssh_daemon")
    if later := [path for path, changed in running["changed"].items() if changed > running["read_at"] + 1]:
        return bad(f"{listed(later)} changed after the daemon last read it")
    return good("read all its files")


def ssh_tries(facts: Facts, expect: Expect) -> Verdict:
    most, grace = int(_option(facts, "maxauthtries")), int(_option(facts, "logingracetime"))
    fine = most <= expect.wanted.ssh_max_auth_tries and 0 < grace <= expect.wanted.ssh_login_grace_time
    return Verdict(fine, f"MaxAuthTries {most}, LoginGraceTime {grace}")


def ssh_records(facts: Facts, _expect: Expect) -> Verdict:
    """Who logged in, by which key, and when: sshd has to say it, and a log to keep it."""
    level = _option(facts, "loglevel").upper()
    if level in {"QUIET", "FATAL", "ERROR"}:
        return bad(f"LogLevel {level}: logins are not logged")
    return good("logged and kept") if facts.get("journal_kept") else bad("the journal is lost at each reboot")


def ssh_x11(facts: Facts, expect: Expect) -> Verdict:
    value = _option(facts, "x11forwarding")
    return good("off") if value == expect.wanted.ssh_x11_forwarding else bad(f"X11Forwarding {value}")


def _option(facts: Facts, name: str) -> str:
    values = facts.get("ssh_config").get(name)
    if not values:
        raise Unsure(f"`sshd -T` says nothing about {name}")
    return str(values[-1])


def _ports(facts: Facts) -> list[int]:
    found = sorted({int(item["port"]) for item in facts.get("ssh_listeners")})
    if not found:
        raise Unsure("no SSH daemon listens")
    return found


def _words(ports: Iterable[int]) -> str:
    return ", ".join(map(str, ports))
