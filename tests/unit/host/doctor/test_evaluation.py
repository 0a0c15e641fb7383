"""Rules evaluated on facts that were recorded on real Debian hosts, and on modified ones."""

from __future__ import annotations

import copy
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.haproxy.runtime.certificate import certificate_expiry
from nodegate.host.doctor.evaluation import evaluate_facts
from nodegate.host.doctor.facts import Expect, HostFacts, State
from nodegate.host.rules import RULES, WANTED
from nodegate.model import Instant
from support.certificates import Authority
from support.hosts.recordedhost import GUARDED, NOW, audited, recorded, states


def test_a_bare_host_fails_the_rules_that_hardening_would_fix() -> None:
    assert states(recorded("bare"), State.FAIL) == {
        "ssh-root-login",
        "ssh-passwords",
        "ssh-port",
        "ssh-tries",
        "ssh-x11",
        "firewall-default-drop",
        "firewall-persistent",
        "firewall-node-closed",
        "node-user",
        "node-privileges",
        "node-sandbox",
        "node-restart",
        "node-fd-limit",
        "upgrades",
        "journal-limit",
    }


def test_without_root_what_cannot_be_known_is_unknown_and_says_why() -> None:
    found = audited(recorded("nobody"))
    unknown = {name: text for name, (state, text) in found.items() if state is State.UNKNOWN}
    assert {"ssh-root-login", "ssh-keys", "ssh-port", "firewall-default-drop", "firewall-ssh-open"} <= set(
        unknown
    )
    assert all("root" in unknown[name] for name in ("ssh-root-login", "ssh-port", "firewall-default-drop"))
    assert found["node-fd-limit"][0] is State.FAIL  # known to everybody
    assert found["node-user"][0] is State.FAIL


def test_no_fact_at_all_makes_every_rule_unknown_never_fine() -> None:
    assert {state for state, _ in audited({}).values()} == {State.UNKNOWN}


@pytest.mark.parametrize(
    ("days", "certificate", "renewal"),
    [(-1, State.FAIL, None), (5, State.PASS, State.FAIL), (60, State.PASS, State.PASS)],
)
def test_certificates_are_evaluated_by_the_days_until_they_expire(
    days: int, certificate: State, renewal: State | None
) -> None:
    pem = Authority().issue("gateway.example")
    ends = certificate_expiry(pem)
    assert ends is not None
    facts = HostFacts(
        values=recorded("bare", certificates=[{"path": "/etc/x.pem", "chain": [pem]}]),
        now=Instant(ends - days * 86_400),
    )
    found = {result.rule.id: (result.state, result.text) for result in evaluate_facts(facts, Expect())}
    assert found["tls-certificate"][0] is certificate
    assert found.get("tls-renewal", (None, ""))[0] is renewal


def test_an_unreadable_certificate_is_unknown_not_fine() -> None:
    found = audited(recorded("bare", certificates=[{"path": "/etc/x.pem", "unknown": "needs root"}]))
    assert found["tls-certificate"] == (State.UNKNOWN, "/etc/x.pem: needs root")


@pytest.mark.parametrize(
    ("name", "fact", "value", "state"),
    [
        ("node-fd-limit", "node_descriptors", {"limit": WANTED.fd_limit, "open": 10}, State.PASS),
        ("node-fd-limit", "node_descriptors", {"limit": None, "open": 10}, State.PASS),
        ("node-fd-use", "node_descriptors", {"limit": 100, "open": 81}, State.FAIL),
        ("node-fd-use", "node_descriptors", {"limit": 100, "open": None}, State.UNKNOWN),
        ("node-close-wait", "node_sockets", {"established": 9, "close_wait": 51, "unread": 0}, State.FAIL),
        ("node-owed", "node_sockets", {"established": 90, "close_wait": 0, "unread": 0, "owed": 60}, State.FAIL),
        ("node-owed", "node_sockets", {"established": 90, "close_wait": 0, "unread": 51, "owed": None}, State.FAIL),
        ("node-sandbox", "node_exposure", 2.3, State.PASS),
        ("upgrades", "upgrades", {"how": "x", "installed": True, "on": True, "timer": False}, State.FAIL),
        ("upgrades", "upgrades", {"how": "x", "installed": True, "on": True, "timer": True, "source": False}, State.FAIL),
        ("time-synchronized", "clock_ahead", -7.0, State.FAIL),
        ("tls-certificate", "expected", {"no_certificate": "x.pem"}, State.FAIL),
        ("database-space", "node_data", {"path": "/var/lib/iri", "free_bytes": 2**30}, State.FAIL),
        ("kernel-network", "kernel", {"net.ipv4.conf.eth0.accept_redirects": "1"}, State.UNKNOWN),  # a container
        ("kernel-network", "kernel", {"net.ipv4.tcp_syncookies": "1", "net.ipv4.conf.all.accept_redirects": "0"}, State.PASS),
        ("ssh-records", "journal_kept", False, State.FAIL),
        ("reboot-pending", "reboot", ["linux-image"], State.FAIL),
        ("disk-space", "disks", [{"mount": "/", "free": 0.5, "free_inodes": 0.01}], State.FAIL),
        ("disk-space", "disks", [{"mount": "/", "free": 0.5, "free_inodes": None}], State.PASS),
        ("memory", "memory", {"total": 100, "available": 9}, State.FAIL),
        ("haproxy-version", "versions", {"nodegate": None, "haproxy": "2.4.22-abc"}, State.FAIL),
        ("haproxy-version", "versions", {"nodegate": None, "haproxy": "2.10.1"}, State.PASS),
        ("haproxy-fixes", "versions", {"nodegate": "1", "haproxy": "2.8.1", "haproxy_fault": "is old"}, State.FAIL),
        ("haproxy-fixes", "versions", {"nodegate": "1", "haproxy": "2.8.1", "haproxy_fault": None}, State.UNKNOWN),
        ("gateway-clients", "dominant_client", ["10.244.0.1"], State.FAIL),
        ("gateway-clients", "dominant_client", [], State.PASS),
        ("socket-modes", "sockets", [{"path": "/run/haproxy.sock", "mode": 0o666, "shielded": False}], State.FAIL),
        ("socket-modes", "sockets", [{"path": "/run/haproxy.sock", "mode": 0o666, "shielded": True}], State.PASS),
        ("secret-modes", "secrets", {"files": [{"path": "/etc/x", "mode": 0o640, "owner": 0}], "closed": []}, State.FAIL),
        ("secret-modes", "secrets", {"files": [], "closed": ["/etc/x"]}, State.PASS),
        ("vrrp-restart", "keepalived", {"active": True, "restart": "no", "addresses": []}, State.FAIL),
        ("api-exposed", "exposed", {"asked": [14265], "commands": ["addNeighbors"]}, State.FAIL),
        ("api-exposed", "exposed", {"asked": [14265], "commands": []}, State.PASS),
    ],
)  # fmt: skip
def test_a_value_is_held_against_the_wanted_one(name: str, fact: str, value: Any, state: State) -> None:
    assert audited(recorded("bare", **{fact: value}))[name][0] is state


def unit(
    name: str, active: str = "active", at_boot: str = "enabled", *, there: bool = True
) -> dict[str, Any]:
    return {
        "unit": name,
        "there": there,
        "active": active,
        "state": "dead",
        "result": "success",
        "at_boot": at_boot,
    }


GATE = unit("nodegate.service")


@pytest.mark.parametrize(
    ("node", "gateway", "node_here", "states"),
    [
        (unit("iri.service"), [GATE], True, (State.PASS, State.PASS)),
        (unit("iri.service", "failed"), [GATE], True, (State.FAIL, State.PASS)),
        (unit("iri.service", at_boot="disabled"), [unit("nodegate.service", "inactive")], True, (State.FAIL, State.FAIL)),
        (unit("iri.service", there=False), [], False, (State.FAIL, None)),
        (None, [], False, (State.FAIL, None)),  # a host on which nothing runs
        (None, [GATE], True, (State.FAIL, State.PASS)),
        (None, [GATE], False, (None, State.PASS)),  # a gateway whose nodes are elsewhere
    ],
)  # fmt: skip
def test_expected_services_must_be_running_and_enabled(
    node: Any, gateway: Any, node_here: bool, states: tuple[State | None, State | None]
) -> None:
    values = recorded("bare", units={"node": node, "gateway": gateway}, expected={"node": node_here})
    values["node"] = {"unknown": "no node found"}
    found = audited(values)
    assert tuple(found.get(rule, (None, ""))[0] for rule in ("node-runs", "gateway-runs")) == states


@pytest.mark.parametrize(
    ("inside", "outside", "state"),
    [
        (200, None, State.PASS), (400, 400, State.PASS), (503, None, State.FAIL), (None, None, State.FAIL),
        ("no response within 2 s", None, State.FAIL), (200, "no response within 5 s", State.FAIL), ("open", None, State.PASS),
    ],
)  # fmt: skip
def test_a_gateway_must_respond_from_inside_and_outside(inside: Any, outside: Any, state: State) -> None:
    met = {"name": "other", "ports": {}, "answers": {} if outside is None else {"14267": outside}}
    values = recorded(
        "bare",
        units={"node": None, "gateway": [GATE]},
        outside=met,
        expected={"node": True},
        answers={"node": inside, "gateway": inside},
    )
    found = audited(values)
    assert found["gateway-answers"][0] is state
    assert found["node-answers"][0] is (State.PASS if outside else state)


@pytest.mark.parametrize(
    ("port", "state"), [(WANTED.client_port, State.UNKNOWN), (443, State.FAIL)], ids=["usual", "named"]
)
def test_a_port_that_only_unreadable_settings_define_is_unknown_and_not_a_failure(
    port: int, state: State
) -> None:
    expected = {"node": False, "unread": "needs root: nodegate.toml may not be read"}
    values = recorded(
        "bare",
        units={"node": None, "gateway": [GATE]},
        expected=expected,
        answers={"node": None, "gateway": None},
    )
    found = audited(values, Expect(wanted=replace(WANTED, client_port=port)))["gateway-answers"]
    assert found[0] is state
    assert ("needs root" in found[1]) == (state is State.UNKNOWN)


@pytest.mark.parametrize("gateway", [[GATE], []])
def test_a_mapped_port_is_a_gateways_where_there_is_one(gateway: list[Any]) -> None:
    met = {"name": "other", "ports": {"14267": "open"}, "answers": {"14267": 200}}
    values = recorded(
        "bare",
        units={"node": None, "gateway": gateway},
        outside=met,
        listeners=[],
        answers={"node": None, "gateway": None},
    )
    found = audited(values)
    for rule in ("gateway-answers", "firewall-clients-open"):
        assert found.get(rule, (None, ""))[0] is (State.PASS if gateway else None)


@pytest.mark.parametrize(
    ("holders", "state"), [(["a"], State.PASS), (["a", "b"], State.FAIL), ([], State.FAIL)]
)
def test_a_shared_address_has_exactly_one_holder(holders: list[str], state: State) -> None:
    keepalived = {"active": True, "restart": "always", "addresses": ["192.0.2.100"], "peers": ["192.0.2.2"]}
    values = recorded("bare", keepalived=keepalived, vrrp_holders={"192.0.2.100": holders})
    assert audited(values)["vrrp-address"][0] is state


@pytest.mark.parametrize(("source", "state"), [("192.0.2.2", State.PASS), ("192.0.2.3", State.FAIL)])
def test_protocol_112_must_be_let_in_from_the_peers(source: str, state: State) -> None:
    passes = {
        "rule": {
            "family": "inet",
            "table": "t",
            "chain": "i",
            "expr": [
                {
                    "match": {
                        "op": "==",
                        "left": {"payload": {"protocol": "ip", "field": "saddr"}},
                        "right": source,
                    }
                },
                {"match": {"op": "==", "left": {"meta": {"key": "l4proto"}}, "right": "vrrp"}},
                {"accept": None},
            ],
        }
    }
    keepalived = {"active": True, "restart": "always", "addresses": [], "peers": ["192.0.2.2"]}
    values = recorded("bare", keepalived=keepalived, nftables={"nftables": [*GUARDED, passes]})
    assert audited(values)["vrrp-firewall"][0] is state


def test_rules_that_do_not_concern_a_host_give_no_result() -> None:
    found = audited(recorded("bare"))
    assert not {"vrrp-restart", "haproxy-version", "tls-certificate", "firewall-clients-open"} & set(found)


def test_expectations_can_be_overridden() -> None:
    values = recorded("bare", node_descriptors={"limit": 2000, "open": 10})
    expect = Expect(wanted=replace(WANTED, fd_limit=2000), ssh_port=22)
    found = audited(values, expect)
    assert found["node-fd-limit"][0] is State.PASS
    assert found["ssh-port"][0] is State.PASS


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=12),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=8,
)


@settings(max_examples=200)
@given(st.data())
def test_a_host_that_lies_never_breaks_the_audit(data: st.DataObject) -> None:
    values = copy.deepcopy(recorded("bare"))
    for name in data.draw(st.sets(st.sampled_from(sorted(values)), min_size=1, max_size=6)):
        values[name] = data.draw(st.fixed_dictionaries({"value": JSON}))
    results = evaluate_facts(HostFacts(values=values, now=NOW), Expect())
    assert len(results) <= len(RULES)
    assert all(isinstance(result.text, str) for result in results)


MACHINE = {"system": "Debian", "root": True, "now": NOW, "container": None}


@pytest.mark.parametrize(
    ("name", "facts", "state"),
    [
        ("time-service", {"time_service": []}, State.FAIL),
        ("time-service", {"time_service": ["chrony.service"]}, State.PASS),
        ("time-synchronized", {"time_synchronized": {"synchronized": True, "max_error": 0.1}}, State.PASS),
        ("time-synchronized", {"time_synchronized": {"synchronized": False, "max_error": 16.0}}, State.FAIL),
        ("time-synchronized", {"time_synchronized": {"synchronized": True, "max_error": 0.1}, "clock_ahead": 5.0}, State.PASS),
        ("time-synchronized", {"time_synchronized": {"synchronized": True, "max_error": 0.1}, "clock_ahead": 5.1}, State.FAIL),
        ("kernel-network", {"kernel": {"net.ipv4.conf.eth0.accept_redirects": "1"}}, State.FAIL),
        ("node-fd-use", {"node_descriptors": {"limit": 100, "open": 80}}, State.PASS),
        ("node-fd-use", {"node_descriptors": {"limit": None, "open": 80}}, State.PASS),
        ("node-fd-limit", {"node_descriptors": {"limit": WANTED.fd_limit - 1, "open": 10}}, State.FAIL),
        ("node-close-wait", {"node_sockets": {"established": 9, "close_wait": 50, "unread": 0}}, State.PASS),
        ("node-owed", {"node_sockets": {"established": 9, "close_wait": 0, "unread": 50, "owed": 50}}, State.PASS),
        ("node-sandbox", {"node_exposure": 5.0}, State.PASS),
        ("node-sandbox", {"node_exposure": 5.1}, State.FAIL),
        ("node-user", {"node": {"name": "java", "pid": 1, "uid": 1, "user": "iri"}}, State.PASS),
        ("node-privileges", {"node": {"name": "java", "capabilities": 0, "no_new_privileges": True}}, State.PASS),
        ("node-privileges", {"node": {"name": "java", "capabilities": 1, "no_new_privileges": True}}, State.FAIL),
        ("node-restart", {"node_unit": {"unit": "x", "restart": "on-failure"}}, State.PASS),
        ("disk-space", {"disks": [{"mount": "/", "free": 0.1, "free_inodes": 0.1}]}, State.PASS),
        ("disk-space", {"disks": [{"mount": "/", "free": 0.09, "free_inodes": 0.5}]}, State.FAIL),
        ("database-space", {"node_data": {"path": "/", "free_bytes": 5 << 30}}, State.PASS),
        ("memory", {"memory": {"total": 100, "available": 10}}, State.PASS),
        ("journal-limit", {"journal": "500M"}, State.PASS),
        ("upgrades", {"upgrades": {"how": "dnf-automatic", "installed": True, "on": True, "timer": True}}, State.PASS),
        ("socket-modes", {"sockets": [{"path": "/x", "mode": 0o660, "shielded": False}]}, State.PASS),
        ("haproxy-version", {"versions": {"nodegate": None, "haproxy": "odd"}}, State.UNKNOWN),
        ("haproxy-version", {"versions": {"nodegate": None, "haproxy": "2.8"}}, State.PASS),
        ("nodegate-version", {"versions": {"nodegate": "0.2", "haproxy": None}}, State.FAIL),
        ("vrrp-address", {"keepalived": {"restart": "always", "addresses": None}}, State.UNKNOWN),
        ("vrrp-address", {"keepalived": {"restart": "always", "addresses": []}}, None),
    ],
)  # fmt: skip
def test_a_bound_holds_for_the_value_that_it_names(
    name: str, facts: dict[str, Any], state: State | None
) -> None:
    found = audited(recorded("bare", **{"identity": MACHINE, **facts}), Expect(version="0.3"))
    assert found.get(name, (None, ""))[0] is state


def test_a_container_leaves_the_clock_to_the_machine_outside() -> None:
    inside = {**MACHINE, "container": "lxc"}
    unsynchronised = {"synchronized": False, "max_error": 16.0}
    found = audited(recorded("bare", identity=inside, time_service=[], time_synchronized=unsynchronised))
    assert "time-service" not in found
    assert found["time-synchronized"][0] is State.UNKNOWN
    assert "outside this container (lxc)" in found["time-synchronized"][1]


@pytest.mark.parametrize(
    ("left", "states"), [(21.5, (State.PASS, State.PASS)), (20.5, (State.PASS, State.FAIL))]
)
def test_a_certificate_is_renewed_in_time(left: float, states: tuple[State, State]) -> None:
    pem = Authority().issue("gateway.example")
    ends = certificate_expiry(pem)
    assert ends is not None
    values = recorded("bare", certificates=[{"path": "/etc/x.pem", "chain": [pem]}])
    results = evaluate_facts(HostFacts(values=values, now=Instant(ends - left * 86_400)), Expect())
    found = {result.rule.id: result.state for result in results}
    assert (found["tls-certificate"], found["tls-renewal"]) == states


@pytest.mark.parametrize(
    ("name", "facts", "text"),
    [
        ("node-restart", {"node_unit": {"unit": "x", "restart": ""}}, "x has Restart=no"),
        ("node-restart", {"node_unit": {"unit": "x", "restart": "always"}}, "x has Restart=always"),
        ("node-runs", {"units": {"node": {**unit("x", "failed"), "result": "exit-code"}, "gateway": []}}, "x is failed (dead, exit-code)"),
        ("node-runs", {"units": {"node": unit("x", "inactive"), "gateway": []}}, "x is inactive (dead)"),
        ("node-runs", {"units": {"node": unit("x", there=False), "gateway": []}}, "there is no x"),
        ("node-runs", {"units": {"node": unit("x", at_boot="disabled"), "gateway": []}}, "x does not start at boot (disabled)"),
        ("node-privileges", {"node": {"name": "java", "capabilities": 1, "no_new_privileges": False}},
         "java has capabilities and may gain privileges by setuid programs"),
        ("node-fd-use", {"node_descriptors": {"limit": 2000, "open": 1800}}, "1,800 of 2,000 open"),
        ("node-owed", {"node_sockets": {"established": 90, "close_wait": 9, "unread": 2, "owed": 60}}, "60 of 99 connections wait for a response"),
        ("time-synchronized", {"clock_ahead": -7.0}, "7 s behind the checking machine's clock"),
        ("time-synchronized", {"clock_ahead": 7.0}, "7 s ahead of the checking machine's clock"),
        ("secret-modes", {"secrets": {"files": [{"path": "/x", "mode": 0o640}], "closed": []}}, "/x (0640)"),
        ("reboot-pending", {"reboot": ["a", "b", "c", "d", "e"]}, "a, b, c, d and 1 more since the last boot"),
        ("disk-space", {"disks": [{"mount": "/a", "free": 0.5, "free_inodes": None}, {"mount": "/b", "free": 0.2, "free_inodes": 0.9}]},
         "/b has 20% left"),
    ],
)  # fmt: skip
def test_a_finding_says_what_was_found(name: str, facts: dict[str, Any], text: str) -> None:
    assert audited(recorded("bare", **facts))[name][1] == text
