"""What a host has that provisioning did not make, and the answers that settle it."""

from __future__ import annotations

import hashlib
import tomllib
from itertools import product

import pytest

from nodegate.errors import BadDocument
from nodegate.host.provision.document import draft
from nodegate.host.provision.firewall import accept_rules, openings_by_port
from nodegate.host.provision.reading import read_fleet
from support.hosts.rolefiles import item, put, wanted

NO_ANSWERS = {"keep": [], "adopt": [], "give_up": []}
GETH = {
    "name": "node",
    "units": ["geth.service"],
    "paths": ["/var/lib/geth", "/etc/default/geth"],
    "data": ["/var/lib/geth"],
    "hides": [],
    "binds": [{"address": "127.0.0.1", "name": "8545/tcp"}],
}
UDP_SOCKETS = """\
UNCONN 0      0                 0.0.0.0:51820      0.0.0.0:*
UNCONN 0      0           127.0.0.53%lo:53         0.0.0.0:*    users:(("systemd-resolve",pid=301,fd=18))
UNCONN 0      0                 0.0.0.0:5355       0.0.0.0:*    users:(("systemd-resolve",pid=301,fd=11))
UNCONN 0      0         192.0.2.11%eth0:68         0.0.0.0:*    users:(("systemd-network",pid=302,fd=17))
UNCONN 0      0          [fe80::1]%eth0:546           [::]:*    users:(("systemd-network",pid=302,fd=19))
UNCONN 0      0                   [::1]:323           [::]:*    users:(("chronyd",pid=303,fd=6))
UNCONN 0      0                 0.0.0.0:40123      0.0.0.0:*    users:(("systemd-timesyn",pid=304,fd=13))
ESTAB  0      0              192.0.2.11:44001   192.0.2.53:53   users:(("curl",pid=305,fd=5))
ESTAB  0      0              192.0.2.11:44002    192.0.2.7:6001 users:(("socat",pid=306,fd=5))
UNCONN 0      0                       *:30303            *:*    users:(("geth",pid=307,fd=9))
UNCONN 0      0      [::ffff:127.0.0.1]:9125             *:*    users:(("java",pid=308,fd=9))
"""


def test_servers_and_tunnels_need_an_opening_but_a_new_hosts_clients_do_not(state, tmp_path) -> None:
    put(tmp_path, "/proc/306/fdinfo/6", "pos:\t0\niff:\ttun0\n")
    found = filter(state.serves_udp, state.parse_sockets("udp", UDP_SOCKETS))
    assert {each.name: each.is_tunnel for each in found if state.needs_opening(each)} == {
        "51820/udp": True,
        "44002/udp": True,
        "30303/udp": False,
    }


def test_a_hardened_host_is_not_asked_about_ports_that_are_closed_already(state, tmp_path) -> None:
    def closed(firewall):
        return [
            each.name for each in state.closing_findings(wanted(), firewall, [], [state.Listener("tcp", 80)])
        ]

    assert (closed("nftables"), closed("ufw"), closed("firewalld")) == (["80/tcp"], [], [])
    put(tmp_path, "/etc/default/ufw", 'DEFAULT_INPUT_POLICY="ACCEPT"\n')
    assert closed("ufw") == ["80/tcp"]
    put(tmp_path, state.DIGEST)
    assert closed("nftables") == []


@pytest.mark.parametrize(
    ("address", "unit", "count"),
    [("127.0.0.1", "docker", 1), ("::", "eth1", 1), ("192.0.2.11", "nginx", 0), ("127.0.0.1", "geth", 0)],
)
def test_a_node_under_another_name_is_found_by_its_port(state, tmp_path, address, unit, count) -> None:
    put(tmp_path, "/proc/7/cgroup", f"0::/system.slice/{unit}.service\n")
    sockets = [state.Listener("tcp", 8545, address, "geth", "7")]
    assert len(list(state.port_findings(wanted(parts=[GETH]), state.read(), sockets))) == count


def test_a_data_folder_is_foreign_if_it_has_files_and_its_part_is_new(state, tmp_path) -> None:
    def foreign(**record):
        document = wanted(parts=[GETH], directories=[], users=[])
        return [each.name for each in state.folder_findings(document, state.read() | record)]

    (tmp_path / "var/lib/geth/lost+found").mkdir(parents=True)
    assert foreign() == []
    put(tmp_path, "/var/lib/geth/geth/chaindata/CURRENT")
    assert (foreign(), foreign(units=["geth.service"])) == (["/var/lib/geth"], [])
    put(tmp_path, state.DIGEST)
    assert foreign() == [], "provisioned before there was a record"
    put(tmp_path, state.RECORD, "{}")
    assert foreign() == ["/var/lib/geth"], "only hardened before"


def test_an_unedited_or_equal_file_needs_no_answer(state, tmp_path) -> None:
    for name, text in {"edited": "b\n", "stock": "c\n", "equal": "a\n"}.items():
        put(tmp_path, f"/etc/{name}", text)
    checksum = hashlib.md5(b"c\n", usedforsecurity=False).hexdigest()
    put(tmp_path, "/var/lib/dpkg/status", f"Conffiles:\n /etc/stock {checksum}\n /etc/edited {checksum}\n")
    files = [item(path=f"/etc/{name}") for name in ("edited", "stock", "equal", "absent")]
    foreign = state.foreign_files(wanted(), state.read(), files)
    assert [each.name for each in state.file_findings(wanted(files=files), foreign, {}, {})] == [
        "/etc/edited"
    ]


def test_each_offered_answer_settles_all_findings_and_keeps_the_earlier_answers(state) -> None:
    findings = [
        state.Finding('/etc/a "b"', "", part="gateway"),
        state.Finding("/var/lib/geth", "", ("adopt",), "node"),
        state.Finding("80/tcp", "", ("keep", "give_up")),
        state.Finding("51820/udp", "", ("keep",)),
    ]
    parts = {"node": ["30303/tcp"], "gateway": [], "consul": []}
    given = {"keep": ["25/tcp"], "adopt": [], "give_up": ["51820/udp"]}
    offers = "\n".join(state.questions(findings, given, parts)[:-1]).split("\nTo ")[1:]
    assert len(offers) == 3
    for offer, finding in product(offers, findings):
        answers = given | tomllib.loads(offer.partition("\n")[2])
        is_left_out = finding.part and finding.part not in answers.get("runs", parts)
        assert is_left_out or not state.questions([finding], answers, parts)
        assert "25/tcp" in answers["keep"]
        assert "51820/udp" not in answers["give_up"]


@pytest.mark.parametrize(
    ("chain", "drops"),
    [
        ("type filter hook input priority 0; policy drop;", True),
        (
            'type filter hook input priority 0;\n log prefix "in: " counter reject with icmpx type no-route',
            True,
        ),
        ("type filter hook input priority 0;\n ip saddr 192.0.2.7 drop # policy drop", False),
        ("type filter hook forward priority 0; policy drop;", False),
    ],
)
def test_kept_rules_are_refused_if_they_drop_by_default(state, tmp_path, chain, drops) -> None:
    put(tmp_path, "/etc/nftables.conf", 'include "/etc/nftables.d/*.nft"\n')
    put(tmp_path, "/etc/nftables.d/own.nft", f"table inet own {{\n chain c {{\n {chain}\n }}\n}}\n")
    document = wanted(answers=NO_ANSWERS | {"keep": ["/etc/nftables.conf"]})
    assert len(list(state.boot_rule_refusals(document))) == drops


@pytest.mark.parametrize(
    ("addresses", "streams"),
    [
        (["[::]"], ["19522"]),
        (["0.0.0.0", "[::]"], ["0.0.0.0:19522", "19522"]),
        (["10.8.0.1"], ["10.8.0.1:19522"]),
    ],
    ids=["debian", "ubuntu", "only-vpn"],
)
def test_the_ssh_socket_keeps_its_addresses(state, monkeypatch, addresses, streams) -> None:
    shown = "".join(f"Listen={each}:22 (Stream)\n" for each in addresses)
    monkeypatch.setitem(state.socket_file.__globals__, "output", lambda *_: shown)
    assert state.socket_file([19522])["content"].splitlines()[2:] == [
        f"ListenStream={each}" for each in streams
    ]


def test_a_second_factor_that_hardening_turns_off_is_refused(state) -> None:
    assert list(state.method_refusals("ops", "authenticationmethods publickey,keyboard-interactive\n"))
    assert not list(state.method_refusals("ops", "authenticationmethods password publickey\n"))


def fleet_with_kept_node(tmp_path, answers: str):
    texts = draft(
        address="192.0.2.11", first_user="root", user="admin", key="k", kind="rebased", keeps_node=True
    )
    (tmp_path / "fleet.toml").write_text(texts["fleet.toml"].replace('"8084/udp"]', f'"8084/udp"{answers}]'))
    return read_fleet(tmp_path / "fleet.toml").fleet


def test_the_draft_for_a_kept_node_installs_none_and_opens_what_is_kept(tmp_path) -> None:
    fleet = fleet_with_kept_node(tmp_path, ', "47/ip", "/etc/nftables.conf"')
    assert fleet.parts(fleet.hosts[0]) == ("gateway",)
    assert accept_rules(fleet, fleet.hosts[0], None) == ["udp dport 8084 accept", "meta l4proto 47 accept"]


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        (', "8080"', "such as 8080/tcp"),
        (', "300/ip"', "such as 8080/tcp"),
        (', "/opt/iota"', "out of runs"),
        (']\nadopt = ["80/tcp"', "is a port"),
        (']\ngive_up = ["8084/udp"', "also kept"),
    ],
)
def test_an_answer_that_cannot_apply_is_refused_with_its_line(tmp_path, answers, message) -> None:
    with pytest.raises(BadDocument, match=rf"fleet.toml:1[01].*{message}"):
        fleet_with_kept_node(tmp_path, answers)


def keeping(tmp_path, name: str):
    """The role's input for a host that keeps this port or protocol."""
    fleet = fleet_with_kept_node(tmp_path, f', "{name}"')
    return wanted(openings=openings_by_port(fleet, fleet.hosts[0], None), tor4=[], tor6=[])


@pytest.mark.parametrize(("kept", "name", "has_ipv6"), [("47/ip", "gre", True), ("41/ip", "ipv6", False)])
def test_ufw_opens_a_kept_protocol(state, tmp_path, kept, name, has_ipv6) -> None:
    ipv4, ipv6 = ("".join(state.ufw_rules(keeping(tmp_path, kept), version)) for version in (4, 6))
    assert f"### allow {name} any 0.0.0.0/0 any 0.0.0.0/0 in" in ipv4
    assert f"-p {name} -j ACCEPT" in ipv4
    assert (f"-p {name} -j ACCEPT" in ipv6) == has_ipv6


@pytest.mark.parametrize(("kept", "name"), [("47/ip", "gre"), ("89/ip", "89")])
def test_firewalld_opens_a_kept_protocol(state, tmp_path, monkeypatch, kept, name) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    files = state.firewalld_files(keeping(tmp_path, kept))
    assert f'<protocol value="{name}"/>' in files["/etc/firewalld/services/nodehost.xml"]


def test_a_kept_protocol_that_ufw_does_not_know_is_refused(state, tmp_path, monkeypatch) -> None:
    script = '#!/bin/sh\ncase "$*" in status | *"proto gre"*) echo "Status: active" ;; *) exit 1 ;; esac\n'
    put(tmp_path, "/bin/ufw", script, 0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    for name in ("user", "user6"):
        put(tmp_path, f"/etc/ufw/{name}.rules", state.UFW_RULES)
    assert not list(state.ufw_refusals(keeping(tmp_path, "47/ip")))
    for kept, name in {"89/ip": "89/ip", "112/ip": "VRRP"}.items():
        (reason,) = state.ufw_refusals(keeping(tmp_path, kept))
        assert f"cannot allow {name}" in reason


@pytest.mark.parametrize("firewall", ["ufw", "firewalld"])
def test_a_kept_protocol_cannot_be_closed_while_it_carries_the_login(
    state, tmp_path, monkeypatch, firewall
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setitem(state.closing_findings.__globals__, "carriers", lambda _, found: found)
    put(tmp_path, state.DIGEST)
    for file in state.firewall_files(keeping(tmp_path, "47/ip"), firewall):
        put(tmp_path, file["path"], file["content"])
    document = keeping(tmp_path, "80/tcp")
    guarded = [item("", path=file["path"]) for file in state.firewall_files(document, firewall)]
    (finding,) = state.closing_findings(document, firewall, guarded, [state.Listener("ip", 47)])
    assert (finding.name, finding.answers) == ("47/ip", ("keep",))


@pytest.mark.parametrize(("protocol", "port"), [("ip", 112), ("vrrp", 0)])
def test_vrrp_has_the_same_rules_by_number_and_by_name(state, protocol, port) -> None:
    ssh = {"protocol": "tcp", "port": 22, "sources": []}
    vrrp = {"protocol": protocol, "port": port, "sources": ["192.0.2.2"]}
    document = wanted(openings=[ssh, vrrp], tor4=[], tor6=[])
    _, ufw = state.ufw_rules(document, 4)
    (firewalld,) = state.policy_rules(document)
    assert ufw.endswith("-A ufw-user-input -p vrrp -s 192.0.2.2 -j ACCEPT\n")
    assert '<source address="192.0.2.2"/><protocol value="vrrp"/><accept/>' in firewalld
