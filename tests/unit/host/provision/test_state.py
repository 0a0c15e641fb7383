"""The look at a host: what differs, and what would lock the operator out."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
import tomllib
import venv
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.hosts.rolefiles import FILES, MODULES, item, put, wanted

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHv5R9AJkPn4yjO1cP9qvZGM3Pv1dWmxYQ0c8aFv9cQK"
OTHER = KEY.replace("v5R9", "w6S0")


def test_a_file_differs_by_content_mode_and_absence(state: SimpleNamespace, tmp_path: Path) -> None:
    assert state.differs(item())
    put(tmp_path, "/etc/x", "a\n")
    assert not state.differs(item())
    assert not state.differs(item(None, sha256=hashlib.sha256(b"a\n").hexdigest()))
    assert state.differs(item("b\n"))
    assert state.differs(item(mode="0600"))
    assert state.differs(item(owner="nobody"))
    assert state.differs(item(group="not-there-yet"))


def test_a_link_is_not_the_file(state: SimpleNamespace, tmp_path: Path) -> None:
    put(tmp_path, "/etc/y", "a\n")
    (tmp_path / "etc/x").symlink_to(tmp_path / "etc/y")
    assert state.differs(item())


def test_a_file_that_is_the_operators_only_has_to_be_there(state: SimpleNamespace, tmp_path: Path) -> None:
    assert state.differs(item(keep=True))
    put(tmp_path, "/etc/x", "mine\n", 0o640)
    assert not state.differs(item(keep=True))


def test_an_administrator_without_a_key_would_be_locked_out(state: SimpleNamespace, tmp_path: Path) -> None:
    assert any("locked out" in reason for reason in state.login_refusals(wanted()))
    put(tmp_path, "/root/.ssh/authorized_keys", f'# old\nfrom="192.0.2.0/24" {KEY} me\n')
    assert state.keys_of("root") == [KEY]
    assert not any("locked out" in reason for reason in state.login_refusals(wanted()))


def test_another_key_than_ones_own_does_not_help(state: SimpleNamespace, tmp_path: Path) -> None:
    put(tmp_path, "/root/.ssh/authorized_keys", f"{OTHER} somebody\n")
    (reason,) = [text for text in state.login_refusals(wanted(own_key=KEY)) if "ssh.key" in text]
    assert "locked out" in reason
    assert not any(
        "ssh.key" in text for text in state.login_refusals(wanted(own_key=KEY, admin_keys=[f"{KEY} me"]))
    )


def test_a_user_who_is_not_there_needs_a_key_to_be_made(state: SimpleNamespace) -> None:
    (reason,) = state.login_refusals(wanted(admin="no-such-user-here"))
    assert "ssh.keys" in reason
    assert not list(state.login_refusals(wanted(admin="no-such-user-here", admin_keys=[KEY])))


def test_another_file_that_sets_a_port_is_refused(state: SimpleNamespace, tmp_path: Path) -> None:
    put(tmp_path, "/etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\n#Port 22\n")
    put(tmp_path, "/etc/ssh/sshd_config.d/00-nodehost.conf", "Port 2222\n")
    assert not list(state.sshd_refusals(wanted()))
    put(tmp_path, "/etc/ssh/sshd_config.d/50-cloud.conf", "port 22\nPort 19522\n")
    (reason,) = state.sshd_refusals(wanted())
    assert "50-cloud.conf sets `Port 22`" in reason


def test_a_configuration_that_reads_no_drop_ins_is_refused(state: SimpleNamespace, tmp_path: Path) -> None:
    put(tmp_path, "/etc/ssh/sshd_config", "# Include /etc/ssh/sshd_config.d/*.conf\n")
    (reason,) = state.sshd_refusals(wanted())
    assert "does not include" in reason


def test_lists_of_users_that_leave_the_administrator_out_are_refused(state: SimpleNamespace) -> None:
    assert not list(state.allowed_refusals("ops", "port 22\nallowusers al*\nallowusers op?\n"))
    assert "AllowUsers" in next(state.allowed_refusals("ops", "allowusers alice bob@192.0.2.1\n"))
    assert "DenyUsers" in next(state.allowed_refusals("ops", "denyusers o*\n"))


def test_an_earlier_file_that_overrides_the_hardening_is_refused(
    state: SimpleNamespace, tmp_path: Path
) -> None:
    put(
        tmp_path,
        "/etc/ssh/sshd_config",
        "Include /etc/ssh/sshd_config.d/*.conf\nPasswordAuthentication yes\n",
    )
    for name in ("00-cloud", "50-cloud"):
        put(tmp_path, f"/etc/ssh/sshd_config.d/{name}.conf", "passwordauthentication yes\n")
    ours = item("PasswordAuthentication no\n", path=wanted()["sshd_file"])
    (reason,) = state.sshd_refusals(wanted(guarded=[ours]))
    assert "00-cloud.conf sets `PasswordAuthentication yes`" in reason


@pytest.mark.parametrize(
    ("program", "port", "refused"), [("nginx", 19522, 1), ("sshd", 19522, 0), ("nginx", 1952, 0)]
)
def test_a_busy_ssh_port_is_refused(state: SimpleNamespace, program: str, port: int, refused: int) -> None:
    listeners = f'LISTEN 0      128    0.0.0.0:{port} 0.0.0.0:*    users:(("{program}",pid=7,fd=3))\n'
    assert len(list(state.port_refusals(19522, list(state.parse_sockets("tcp", listeners))))) == refused


def test_missing_software_is_refused(
    state: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    project = tomllib.loads((Path(__file__).parents[4] / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == ">={}.{}".format(*state.MIN_PYTHON)
    monkeypatch.setitem(state.software_refusals.__globals__, "sys", SimpleNamespace(version_info=(3, 10, 12)))
    put(tmp_path, "/proc/net/dev", "  ens3: 1 2\n")
    put(tmp_path, "/bin/there", mode=0o755)
    needs = {
        "programs": {"a": "/bin/there", "b": "/etc/x", "node.java": "/bin/java"},
        "interfaces": ["ens3", "eth0"],
    }
    document = wanted(pip="nodegate", files=[], uploads=[item()], needs=needs)
    python, java, interface = state.software_refusals(document)
    assert "needs Python 3.11 or newer, and this host has 3.10" in python
    assert "node.java is /bin/java" in java
    assert "eth0" in interface
    assert list(state.software_refusals({**document, "pip": ""})) == [java, interface]


def test_a_host_with_an_older_c_library_than_a_program_needs_is_refused(state: SimpleNamespace) -> None:
    needed = {"iota-node": [2, 38], "iota-tool": [2, 4]}
    (reason,) = state.library_refusals(needed, "glibc 2.36")
    assert reason.startswith("iota-node needs glibc 2.38, and this host has glibc 2.36")
    assert not list(state.library_refusals(needed, "glibc 2.38"))


def test_a_host_of_another_architecture_is_refused_with_the_name_of_its_wheel(state: SimpleNamespace) -> None:
    wheel = "/var/lib/nodehost/0123/nodegate-0.3.0-py3-none-{}.whl[dashboard]"
    single = wheel.format("manylinux_2_28_x86_64")
    mixed = wheel.format("manylinux_2_28_aarch64.manylinux_2_28_x86_64")
    (reason,) = state.wheel_refusals(single, "aarch64")
    assert (
        "is for x86_64: put nodegate-0.3.0-py3-none-manylinux_2_28_aarch64.whl next to the fleet file"
        in reason
    )
    assert not list(state.wheel_refusals(single, "x86_64"))
    for requirement in (mixed, wheel.format("any"), "nodegate @ git+https://git.example.org/n.git", ""):
        for machine in ("x86_64", "aarch64"):
            assert not list(state.wheel_refusals(requirement, machine))


def test_an_unknown_package_is_refused_only_if_the_lists_are_fresh(
    state: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(
        state.package_refusals.__globals__, "output", lambda *_: "sudo:\n  Installed: (none)\n"
    )
    put(tmp_path, "/var/lib/apt/lists/debian_main_Packages")
    (reason,) = state.package_refusals(["sudo", "consul"])
    assert "no package consul" in reason
    os.utime(tmp_path / "var/lib/apt/lists", (0, 0))
    assert not list(state.package_refusals(["sudo", "consul"]))


def test_ufw_is_in_charge_only_while_it_is_installed_and_on(state: SimpleNamespace, tmp_path: Path) -> None:
    put(tmp_path, "/etc/ufw/ufw.conf", "# a comment\nENABLED=yes\n")
    assert "ufw" not in state.front_ends()
    put(tmp_path, "/usr/sbin/ufw")
    assert "ufw" in state.front_ends()
    put(tmp_path, "/etc/ufw/ufw.conf", "# ENABLED=yes\nENABLED=no\n")
    assert "ufw" not in state.front_ends()


def test_ufw_rules_follow_the_owners_bans_and_replace_only_their_own(state: SimpleNamespace) -> None:
    def rules(port: int) -> str:
        openings = [{"protocol": "tcp", "port": port, "sources": ["192.0.2.0/24", "2001:db8::1"]}]
        return "".join(state.ufw_rules(wanted(openings=openings, tor4=["203.0.113.9"]), 4))

    ban = "\n### tuple ### deny any any 0.0.0.0/0 any 198.51.100.7 in\n-A ufw-user-input -s 198.51.100.7 -j DROP\n"
    web = "\n### tuple ### allow tcp 80 0.0.0.0/0 any 0.0.0.0/0 in\n-A ufw-user-input -p tcp --dport 80 -j ACCEPT\n"
    head, tail = f"*filter\n### RULES ###\n{ban}", f"{web}\n### END RULES ###\nCOMMIT\n"
    first = state.ufw_merged(head + tail, rules(22))
    assert first == head + rules(22) + tail == state.ufw_merged(first, rules(22))
    assert state.ufw_merged(first, rules(2222)) == head + rules(2222) + tail
    assert "2001:db8" not in first


def test_ufw_accepts_a_trusted_interface_until_it_is_withdrawn(state: SimpleNamespace) -> None:
    def merged(text: str, *interfaces: str) -> str:
        openings = [{"protocol": "tcp", "port": 22, "sources": []}]
        rules = state.ufw_rules(wanted(openings=openings, tor4=[], trusted_interfaces=interfaces), 4)
        return state.ufw_merged(text, "".join(rules))

    empty = "*filter\n### RULES ###\n\n### END RULES ###\nCOMMIT\n"
    assert "-A ufw-user-input -i br-+ -j ACCEPT" in merged(empty, "br-*")
    assert merged(merged(empty, "br-*")) == merged(empty)


def test_firewalld_is_refused_if_a_reload_would_lose_an_open_port(
    state: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = "public\n  target: default\n  interfaces: \n  sources: \n  ports: 80/tcp"
    running = f'{saved} 2222/tcp\n  rich rules: \n\trule family="ipv4" source address="192.0.2.7" reject\n'
    outputs = {"--get-default-zone": "public\n", "--permanent": saved, "--list-all-zones": running}
    monkeypatch.setitem(
        state.default_zone.__wrapped__.__globals__, "output", lambda _, first, *__: outputs[first]
    )
    put(tmp_path, "/usr/lib/firewalld/policies/allow-host-ipv6.xml")
    (reason,) = state.firewalld_refusals(wanted())
    assert "would lose 2222/tcp in zone public in a reload" in reason


@pytest.mark.parametrize(
    ("unit", "at_boot", "rules", "refused"),
    [
        ("firewalld", "enabled", "", True),
        ("firewalld", "disabled", "", False),
        ("firewalld", "masked", "", False),
        ("netfilter-persistent", "enabled", ":INPUT DROP [0:0]", True),
        (
            "netfilter-persistent",
            "enabled",
            ":INPUT ACCEPT [0:0]\n-A INPUT -j REJECT --reject-with icmp-host-prohibited",
            True,
        ),
        ("netfilter-persistent", "enabled", ":INPUT ACCEPT [0:0]\n-A INPUT -s 192.0.2.1/32 -j DROP", False),
        ("netfilter-persistent", "disabled", ":INPUT DROP [0:0]", False),
    ],
)
def test_a_stopped_firewall_is_refused_if_it_would_lock_the_operator_out_at_the_next_boot(
    state: SimpleNamespace,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    unit: str,
    at_boot: str,
    rules: str,
    refused: bool,
) -> None:
    put(tmp_path, "/bin/systemctl", f'#!/bin/sh\n[ "$*" = "is-enabled {unit}" ] && echo {at_boot}\n', 0o755)
    put(tmp_path, "/etc/iptables/rules.v4", f"*filter\n{rules}\nCOMMIT\n")
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    assert [f"systemctl disable {unit}" in reason for reason in state.firewall_refusals(wanted())] == [
        True
    ] * refused


@pytest.mark.parametrize(("version", "missing"), [("12", []), ("13", ["no-such-package"])])
def test_a_package_may_be_for_some_systems_only(
    state: SimpleNamespace, tmp_path: Path, version: str, missing: list[str]
) -> None:
    put(tmp_path, "/etc/os-release", f'ID=debian\nVERSION_ID="{version}"\n')
    assert state.missing_packages([{"name": "no-such-package", "systems": ["debian 13"]}]) == missing


def test_only_a_foreign_table_that_drops_input_is_in_the_way(state: SimpleNamespace) -> None:
    chains = [
        {"family": "ip", "table": "filter", "hook": "forward", "policy": "drop"},
        {"family": "inet", "table": "nodehost", "hook": "input", "policy": "drop"},
        {"family": "inet", "table": "filter", "hook": "input", "policy": "drop"},
        {"family": "inet", "table": "docker", "hook": "input", "policy": "accept"},
        {"family": "ip", "table": "nat"},
    ]
    text = json.dumps({"nftables": [{"metainfo": {}}, *({"chain": chain} for chain in chains)]})
    assert state.foreign_drops(text) == ["inet filter"]
    assert state.foreign_drops("") == state.foreign_drops("no JSON") == []


def test_a_mapped_address_is_inside_an_ipv4_network(state: SimpleNamespace) -> None:
    assert state.inside("::ffff:192.0.2.7", ["192.0.2.0/24"])
    assert state.inside("fe80::1%eth0", ["fe80::/10"])
    assert not state.inside("198.51.100.1", ["192.0.2.0/24", "2001:db8::/32"])


def test_the_state_check_is_one_program_that_reports_the_differences(tmp_path: Path) -> None:
    """As the role runs it, with nothing installed: it only needs the texts."""
    put(tmp_path, "/same", "a\n")
    me = item("a\n", path=f"{tmp_path}/same")
    document = wanted(
        files=[me, {**me, "path": f"{tmp_path}/gone/file"}],
        uploads=[],
        directories=[],
        users=[{"name": "root", "home": "/root"}],
        packages=[],
        units=[],
        guarded=[],
        pip="",
        pip_mark="/nowhere",
        sudo_file="/etc/sudoers.d/x",
    )
    texts = [word for name in MODULES for word in (name, (FILES / f"{name}.py").read_text())]
    done = subprocess.run(
        [sys.executable, "-I", "-c", (FILES / "look.py").read_text(), *texts],
        input=json.dumps(document),
        capture_output=True,
        text=True,
        check=True,
        timeout=60,
    )
    found = json.loads(done.stdout)
    assert found["files"] == found["homeless"][:1] == [f"{tmp_path}/gone/file"]
    assert {"files", "homeless"} <= set(found["steps"])
    assert "users" not in found["steps"]
    assert any("locked out" in reason for reason in found["refusals"])


def test_each_unit_gets_its_own_facts(state: SimpleNamespace, monkeypatch: pytest.MonkeyPatch) -> None:
    answer = "ActiveState=active\nUnitFileState=enabled\n\nActiveState=inactive\nUnitFileState=disabled\n"
    monkeypatch.setitem(state.unit_facts.__globals__, "output", lambda *_: answer)
    facts = state.unit_facts(["a.service", "b.service"])
    assert facts["b.service"] == {"ActiveState": "inactive", "UnitFileState": "disabled"}
    unit = {"name": "a.service", "restart_on": []}
    assert state.unit_steps(unit, facts["a.service"], set()) == (False, False)
    assert state.unit_steps(unit, facts["b.service"], set()) == (True, False)


def test_a_crash_looping_unit_is_restarted_and_an_edited_list_restarts_nothing(
    state: SimpleNamespace, tmp_path: Path
) -> None:
    unit = {"name": "iri.service", "restart_on": ["/etc/default/iri-neighbours"]}
    up = {"ActiveState": "active", "UnitFileState": "enabled", "ActiveEnterTimestampMonotonic": "1000"}
    assert state.unit_steps(unit, {**up, "ActiveState": "activating", "SubState": "auto-restart"}, set()) == (
        False,
        True,
    )
    between_attempts = {**up, "ActiveState": "deactivating", "SubState": "stop-post"}
    assert state.unit_steps(unit, between_attempts, set()) == (False, True)
    put(tmp_path, "/etc/default/iri-neighbours")
    assert state.unit_steps(unit, up, set()) == (False, True)
    assert state.unit_steps(unit, up, set(), "/etc/default/iri-neighbours") == (False, False)


def test_items_that_the_document_no_longer_names_are_removed(
    state: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a host that was set up before there was a record, and on one with it."""
    for name in ("loaded", "user"):
        monkeypatch.setitem(state.outdated.__globals__, name, lambda known: known)
    put(tmp_path, "/root/.ssh/authorized_keys", f"{KEY} me\n{OTHER} \tsomebody else\n")
    put(tmp_path, "/etc/sudoers.d/nodehost-alice")
    put(tmp_path, "/etc/systemd/system/old.service", "# Written by `nodegate provision`.\n")
    put(tmp_path, "/etc/systemd/system/own.service", "[Unit]\n")
    document = wanted(admin_keys=[f"{KEY} me"], users=[], files=[], uploads=[])
    ours = state.made(document, state.read())
    gone = state.outdated(document, ours)
    assert [key["name"] for key in gone["keys"]] == ["somebody else (root)"]
    assert gone["administrators"] == ["alice"]
    assert gone["units"] == ["old.service"]
    assert gone["files"] == ["/etc/sudoers.d/nodehost-alice", "/etc/systemd/system/old.service"]

    put(
        tmp_path,
        "/var/lib/nodehost/made.json",
        json.dumps({**ours, "users": ["iri"], "files": ["/root/.ssh/authorized_keys"]}),
    )
    gone = state.outdated(document, state.made(document, state.read()))
    assert gone["users"] == ["iri"]
    assert "/root/.ssh/authorized_keys" in gone["files"]
    assert (
        state.outdated(wanted(users=[], files=[], uploads=[]), ours)["keys"] == []
    )  # it names no keys at all


def test_a_user_whom_a_service_and_an_administrator_shared_stays_while_one_is_wanted(
    state: SimpleNamespace, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(state.outdated.__globals__, "user", lambda name: name)
    put(tmp_path, "/etc/sudoers.d/nodehost-iri")
    ours = {**state.read(), "administrators": ["iri"], "users": ["iri"]}
    still_administrator = wanted(admin="iri", users=[], files=[], uploads=[])
    still_service = wanted(admin="ops", users=[{"name": "iri"}], files=[], uploads=[])
    for document in (still_administrator, still_service):
        gone = state.outdated(document, ours)
        assert gone["administrators"] == gone["users"] == []
    assert gone["files"] == ["/etc/sudoers.d/nodehost-iri"]


@pytest.mark.parametrize("start", ["/opt/wasp/wasp --config x", "/opt/wasp/wasp", '"/opt/wasp/wasp" "a b"'])
def test_a_program_that_a_unit_starts_stays_when_the_document_no_longer_brings_it(
    state: SimpleNamespace, tmp_path: Path, start: str
) -> None:
    for name in ("wasp", "wasp.old"):
        put(tmp_path, f"/opt/wasp/{name}")
    ours = {**state.read(), "files": ["/opt/wasp/wasp", "/opt/wasp/wasp.old"]}
    unit = item(f"[Service]\nExecStart={start}\n", path="/etc/systemd/system/wasp.service")
    document = wanted(users=[], files=[unit], uploads=[])
    assert state.outdated(document, ours)["files"] == ["/opt/wasp/wasp.old"]
    assert state.settled(document, ours)["files"] == [unit["path"]]


def test_a_home_waits_for_the_next_user_of_its_name_also_after_an_interruption(
    state: SimpleNamespace, tmp_path: Path
) -> None:
    gone = "no-such-user-here"
    there = "nobody"
    assert not state.waits(gone, "/home/x")
    put(tmp_path, f"/home/{gone}/.ssh/authorized_keys", f"{OTHER} left behind\n")
    document = wanted(admin=gone, users=[], files=[], uploads=[], admin_keys=[KEY])
    assert state.waiting_homes(document) == [{"name": gone, "home": f"/home/{gone}"}]
    (old,) = state.outdated(document, state.made(document, state.read()))["keys"]
    assert old["name"] == f"left behind ({gone})"

    (tmp_path / "home").chmod(0o700)
    assert state.waits(there, "/home") == (os.geteuid() == 0)
    (tmp_path / "home").chmod(0o755)
    assert not state.waits(there, "/home")


def test_neighbours_that_were_added_on_the_host_stay(state: SimpleNamespace, tmp_path: Path) -> None:
    mine = "/etc/default/iri-neighbours"
    beside = "/etc/default/iri"
    put(tmp_path, "/var/lib/nodehost/made.json", json.dumps({"neighbours": ["tcp://a:1", "tcp://b:1"]}))
    put(tmp_path, mine, '# mine\nNEIGHBORS="tcp://a:1 tcp://b:1 tcp://added:1"\n')
    put(tmp_path, beside, 'IRI_NEIGHBORS="tcp://playbook:1"\n')

    def merged(neighbours: list[str], *, keep: bool = False) -> tuple[str, bool]:
        entry = item("", path=mine, keep=keep)
        rule = {"file": mine, "beside": beside, "wanted": neighbours}
        due = state.merge(wanted(files=[entry], neighbours=rule), state.read())
        return entry["content"], bool(due)

    assert merged(["tcp://a:1"]) == ('# mine\nNEIGHBORS="tcp://a:1 tcp://added:1 tcp://playbook:1"\n', True)
    put(tmp_path, beside)
    same = (tmp_path / mine.lstrip("/")).read_text()
    assert merged(["tcp://b:1", "tcp://a:1"]) == (same, False)
    assert merged([], keep=True) == (same, False)
    (tmp_path / mine.lstrip("/")).unlink()
    assert merged([], keep=True)[1]


def test_peers_that_left_the_fleet_file_are_removed_from_hornets_own_file(state, tmp_path: Path) -> None:
    a, b, own = (f"/ip4/192.0.2.1/tcp/15600/p2p/12D3KooW{name}" for name in "ABC")
    put(tmp_path, "/hornet.service", f'ExecStart=/opt/hornet/hornet "--p2p.peers={a},{b}" --x\n')

    def dropped(peers):
        return state.dropped_peers({"neighbours": {"unit": "/hornet.service", "peers": peers}})

    assert (dropped([a, b]), dropped(None), dropped([])) == ([], [], ["12D3KooWA", "12D3KooWB"])
    assert dropped([a, b.replace("15600", "15700")]) == ["12D3KooWB"]
    file = tmp_path / "peering.json"
    file.write_text(json.dumps({"peers": [{"multiAddress": a}, {"multiaddress": b}, {"multiAddress": own}]}))
    subprocess.run([sys.executable, FILES / "peering.py", file, *dropped([a])], check=True)
    assert json.loads(file.read_text()) == {"peers": [{"multiAddress": a}, {"multiAddress": own}]}


def test_a_private_files_diff_shows_names_and_counts_but_no_secret(
    state: SimpleNamespace, tmp_path: Path
) -> None:
    put(tmp_path, "/etc/x", 'TOKEN="s3cret"\nMODE="a"\nMIIBsecret+base64=\n')
    items = [item('TOKEN="other"\nMODE="a"\n', mode="0600")]
    assert state.notes(items) == {"/etc/x": "1 line added, 2 lines removed: TOKEN"}
    assert state.notes([item("b", mode="0644")]) == {}


def test_the_environment_is_inspected_without_running_it(state: SimpleNamespace, tmp_path: Path) -> None:
    document = wanted(pip="nodegate", pip_mark="/opt/nodegate/.provisioned")
    put(tmp_path, "/opt/nodegate/bin/python", f"#!/bin/sh\ntouch {tmp_path}/ran\n", 0o755)
    assert state.needs_environment(document)
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("lost", ["bin/python", "lib/python3.*", "lib/*/*/nodegate", "lib/*/*/pip"])
def test_an_incomplete_environment_is_made_again(state: SimpleNamespace, tmp_path: Path, lost: str) -> None:
    document = wanted(pip="nodegate", pip_mark="/.provisioned")
    venv.create(tmp_path, symlinks=True)
    (packages,) = tmp_path.glob("lib/*/site-packages")
    for name in ("nodegate", "pip"):
        put(packages, f"{name}/__init__.py")
    assert not state.needs_environment(document)
    (path,) = tmp_path.glob(lost)
    path.rename(path.with_suffix(".0"))
    assert state.needs_environment(document)
    assert not state.needs_environment(document | {"pip": ""})


@pytest.mark.parametrize(
    ("port", "user", "methods", "is_new"),
    [
        (19522, "ops", f"publickey {KEY}\n", True),
        (19522, "ops", "password\n", False),
        (19522, "root", f"publickey {KEY}\n", False),
        (22, "ops", f"publickey {KEY}\n", False),
        (19522, "ops", "", False),
    ],
)
def test_only_the_administrators_key_on_the_new_port_lets_a_local_run_close_the_old_way_in(
    state: SimpleNamespace, tmp_path: Path, port: int, user: str, methods: str, is_new: bool
) -> None:
    variables = (
        f"USER={user}",
        f"SSH_CONNECTION=198.51.100.7 50000 192.0.2.1 {port}",
        "SSH_USER_AUTH=/run/auth",
    )
    put(tmp_path, f"/proc/{os.getpid()}/environ", "\0".join(variables))
    put(tmp_path, "/run/auth", methods)
    gone = {"keys": [], "administrators": []}
    assert state.awaits_login(wanted(admin="ops", local=True), gone) != is_new
    assert not state.awaits_login(wanted(admin="ops"), gone)
