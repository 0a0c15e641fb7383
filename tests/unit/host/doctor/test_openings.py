"""The audit of the firewall and of SSH."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.host.doctor.facts import Expect, State
from support.hosts.recordedhost import GUARDED, audited, recorded, states


def test_a_guarded_host_passes_the_firewall_rules() -> None:
    values = recorded(
        "bare",
        nftables={"nftables": GUARDED},
        ssh_listeners=[{"address": "0.0.0.0", "port": 19522}],
        firewall_at_boot={"nftables": True},
    )
    fine = states(values, State.PASS)
    assert {
        "firewall-default-drop",
        "firewall-persistent",
        "firewall-admin-closed",
        "firewall-node-closed",
        "firewall-ssh-open",
        "ssh-port",
    } <= fine


def test_two_firewalls_that_start_at_boot_fail() -> None:
    values = recorded(
        "bare", nftables={"nftables": GUARDED}, firewall_at_boot={"nftables": True, "firewalld": True}
    )
    state, text = audited(values)["firewall-persistent"]
    assert state is State.FAIL
    assert "nftables, firewalld all start at boot" in text


def test_a_firewall_that_would_lock_out_ssh_fails_the_audit() -> None:
    values = recorded("bare", nftables={"nftables": GUARDED})
    assert audited(values)["firewall-ssh-open"][0] is State.FAIL


@pytest.mark.parametrize(
    ("met", "nft", "state"),
    [
        ("open", [], State.FAIL),
        ("filtered", [], State.PASS),
        ("open", GUARDED, State.PASS),
        (None, [], State.FAIL),
    ],
)
def test_a_port_is_open_if_outside_hosts_can_reach_it(met: str | None, nft: list[Any], state: State) -> None:
    values = recorded("bare", nftables={"nftables": nft})
    if met is not None:
        values["outside"] = {"value": {"name": "other", "ports": {"14265": met}}}
    assert audited(values)["firewall-node-closed"][0] is state


def test_the_daemon_itself_convicts_when_it_offers_passwords() -> None:
    good = recorded("bare")["ssh_config"]["value"] | {
        "passwordauthentication": ["no"],
        "kbdinteractiveauthentication": ["no"],
        "permitemptypasswords": ["no"],
    }
    assert audited(recorded("bare", ssh_config=good))["ssh-passwords"][0] is State.PASS
    offered = audited(recorded("bare", ssh_config=good, ssh_offers=["password", "publickey"]))[
        "ssh-passwords"
    ]
    assert offered == (State.FAIL, "the daemon offers password")
    nobody = audited(recorded("nobody", ssh_offers=["publickey"]))["ssh-passwords"]
    assert nobody == (State.PASS, "the daemon offers publickey only")


def test_config_files_changed_after_sshd_read_them_fail_the_audit() -> None:
    daemon = {
        "pid": 1,
        "read_at": 100.0,
        "changed": {"/etc/ssh/sshd_config": 90.0, "/etc/ssh/sshd_config.d/x.conf": 200.0},
    }
    state, text = audited(recorded("bare", ssh_daemon=daemon))["ssh-daemon"]
    assert state is State.FAIL
    assert "x.conf" in text
    assert "sshd_config changed" not in text


def ssh(**options: str) -> dict[str, Any]:
    """The bare host's configuration of SSH with other values."""
    return {**recorded("bare")["ssh_config"]["value"], **{name: [value] for name, value in options.items()}}


@pytest.mark.parametrize(
    ("name", "options", "state"),
    [
        ("ssh-tries", {"maxauthtries": "4", "logingracetime": "60"}, State.PASS),
        ("ssh-tries", {"maxauthtries": "6", "logingracetime": "60"}, State.PASS),
        ("ssh-tries", {"maxauthtries": "7", "logingracetime": "60"}, State.FAIL),
        ("ssh-tries", {"maxauthtries": "4", "logingracetime": "61"}, State.FAIL),
        ("ssh-tries", {"maxauthtries": "4", "logingracetime": "0"}, State.FAIL),
        ("ssh-x11", {"x11forwarding": "no"}, State.PASS),
        ("ssh-records", {"loglevel": "INFO"}, State.PASS),
        ("ssh-records", {"loglevel": "quiet"}, State.FAIL),
        ("ssh-keys", {"pubkeyauthentication": "yes"}, State.PASS),
        ("ssh-keys", {"pubkeyauthentication": "no"}, State.FAIL),
        ("ssh-root-login", {"permitrootlogin": "no"}, State.PASS),
        ("ssh-root-login", {"permitrootlogin": "prohibit-password"}, State.FAIL),
        ("ssh-daemon", {"port": "2222"}, State.FAIL),
    ],
)
def test_sshd_options_are_compared_with_the_required_values(
    name: str, options: dict[str, str], state: State
) -> None:
    keys = [{"user": "ops", "keys": 1, "loose": []}]
    assert (
        audited(recorded("bare", ssh_config=ssh(**options), ssh_keys=keys, journal_kept=True))[name][0]
        is state
    )


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ([{"user": "ops", "keys": 0, "loose": []}], "nobody can log in"),
        ([{"user": "ops", "keys": 2, "loose": ["/home/ops"]}], "others may write /home/ops"),
    ],
)
def test_keys_that_are_missing_or_writable_by_others_fail_the_audit(keys: list[Any], words: str) -> None:
    state, text = audited(recorded("bare", ssh_config=ssh(pubkeyauthentication="yes"), ssh_keys=keys))[
        "ssh-keys"
    ]
    assert state is State.FAIL
    assert words in text


def test_ssh_listens_on_the_wanted_port_alone() -> None:
    both = recorded("bare", ssh_listeners=[{"address": "::", "port": port} for port in (2222, 19522)])
    assert audited(both)["ssh-port"] == (State.PASS, "port 2222, 19522")
    assert audited(both, Expect(ssh_port=2222))["ssh-port"][1] == "listens on 2222, 19522, not on 2222 alone"
    assert audited(recorded("bare", ssh_listeners=[]))["ssh-port"] == (State.UNKNOWN, "no SSH daemon listens")


CLOSED = [GUARDED[0]]
ODD = [
    GUARDED[0],
    {
        "rule": {
            "family": "inet",
            "table": "t",
            "chain": "i",
            "expr": [{"xt": {"name": "x"}}, {"accept": None}],
        }
    },
]
ALL = "0.0.0.0"
HERE = "127.0.0.1"


@pytest.mark.parametrize(
    ("address", "met", "nft", "state", "words"),
    [
        (ALL, None, GUARDED, State.PASS, "is allowed"),
        (ALL, None, CLOSED, State.FAIL, "the firewall drops port 14267"),
        (ALL, None, ODD, State.UNKNOWN, "not understood"),
        (ALL, "open", CLOSED, State.PASS, "other reached port 14267"),
        (ALL, "filtered", GUARDED, State.FAIL, "did not reach port 14267 (filtered)"),
        (HERE, None, GUARDED, State.FAIL, "on loopback only"),
        (None, None, GUARDED, None, ""),
    ],
)
def test_clients_reach_the_gateway_where_one_listens(
    address: str | None, met: str | None, nft: list[Any], state: State | None, words: str
) -> None:
    listeners = [] if address is None else [{"address": address, "port": 14267}]
    values = recorded("bare", nftables={"nftables": nft}, listeners=listeners)
    if met is not None:
        values["outside"] = {"value": {"name": "other", "ports": {"14267": met}}}
    found = audited(values).get("firewall-clients-open", (None, ""))
    assert found[0] is state
    assert words in found[1]


@pytest.mark.parametrize(
    ("nft", "met", "state"),
    [
        (CLOSED, None, State.FAIL),
        (CLOSED, "open", State.PASS),
        (ODD, None, State.UNKNOWN),
        (GUARDED, None, State.PASS),
    ],
)
def test_the_next_login_has_to_come_through(nft: list[Any], met: str | None, state: State) -> None:
    values = recorded("bare", nftables={"nftables": nft}, ssh_listeners=[{"address": ALL, "port": 19522}])
    if met is not None:
        values["outside"] = {"value": {"name": "other", "ports": {"19522": met}}}
    assert audited(values)["firewall-ssh-open"][0] is state


@pytest.mark.parametrize(
    ("listens", "met", "nft", "state", "words"),
    [
        (HERE, None, [], State.PASS, "port 9780 has no listener beyond loopback"),
        (HERE, "open", [], State.FAIL, "other reached port 9780"),
        (ALL, "refused", [], State.PASS, "did not reach port 9780 (refused)"),
        (ALL, "open", CLOSED, State.PASS, "drops public traffic on 9780; other is allowed"),
        (ALL, None, CLOSED, State.PASS, "drops public traffic on 9780"),
        (ALL, None, ODD, State.UNKNOWN, "try it with --from HOST"),
        (ALL, "filtered", None, State.PASS, "did not reach port 9780 (filtered)"),
        (ALL, None, None, State.UNKNOWN, "needs root"),
    ],
)
def test_the_admin_port_must_be_closed_to_outside_hosts(
    listens: str, met: str | None, nft: list[Any] | None, state: State, words: str
) -> None:
    values = recorded("bare", listeners=[{"address": listens, "port": 9780}])
    values["nftables"] = {"unknown": "needs root"} if nft is None else {"value": {"nftables": nft}}
    if met is not None:
        values["outside"] = {"value": {"name": "other", "ports": {"9780": met}}}
    found = audited(values)["firewall-admin-closed"]
    assert found[0] is state
    assert words in found[1]
