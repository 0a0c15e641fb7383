"""`provision` asks before it replaces an owner's node, firewall rules or keys, and does what the answer says."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support import until_sync
from support.hosts.iota_release import CONFIG, TOOL
from support.hosts.provisionbed import GUIDE
from support.hosts.usedhost import NEW, WEBSITE, UsedHost, used_host
from support.manual import Page

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600)]
pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")

STORE = "/opt/iota/db/authorities_db/live/store"
UNIT = "/etc/systemd/system/iota-node.service"
COPIES = "/var/lib/nodehost/replaced"
NODE = f"""\
#!/bin/sh
socat -u UDP4-RECV:8084 /dev/null &
exec socat TCP4-LISTEN:9001,bind=127.0.0.1,fork,reuseaddr 'EXEC:cat {STORE}'
"""
"""Stands in for iota-node: it has its peer port, and shows which database it sees."""
OTHER_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHv5R9AJkPn4yjO1cP9qvZGM3Pv1dWmxYQ0c8aFv9cQK backup"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[UsedHost]:
    with used_host(tmp_path) as site:
        yield site


def add_owners_node(site: UsedHost) -> None:
    """A synced node in IOTA's own layout, and a fleet file that would install another."""
    site.host.put("/opt/iota/bin/iota-node", NODE, 0o755)
    site.host.put("/opt/iota/config/fullnode.yaml", CONFIG)
    site.host.put(STORE, "synced\n", 0o600)
    site.sh("useradd iota; chown -R iota: /opt/iota")
    site.add_service("iota-node", "/opt/iota/bin/iota-node", "User=iota")
    files = {
        "iota-node": NODE,
        "iota-tool": TOOL,
        "fullnode.yaml": CONFIG,
        "genesis.blob": "g",
        "migration.blob": "m",
    }
    for name, text in files.items():
        (site.folder / name).write_text(text)
    site.tables = '[node]\nkind = "rebased"\nsnapshot = "mainnet"\n'
    assert database(site) == "synced\n"


def database(site: UsedHost) -> str:
    return until_sync(
        lambda: site.host.inside("socat", "-u", "TCP4:127.0.0.1:9001", "-").stdout, what="the node"
    )


def test_a_kept_node_runs_on_behind_a_gateway_that_a_new_run_repairs(site: UsedHost) -> None:
    add_owners_node(site)
    site.host.net.spawn(
        sys.executable, "-m", "nodegate", "lab", "nodes", "--kind=rebased", "--count=1", "--base-port=9100"
    )
    (site.folder / "nodegate.toml").write_text(
        GUIDE.section("Write the fleet file").blocks("toml")[1].replace("9000", "9100")
    )
    site.tables += '[gateway]\nconfig = "nodegate.toml"\n'
    facts = f"find /opt/iota {UNIT} -printf '%p %C@\\n'; systemctl show --property=MainPID iota-node"
    before = site.sh(facts)
    refusal = site.refusal()
    assert Page.read("tools/existing-server.md").blocks("text")[0] in refusal
    site.answer(refusal, "keep")
    site.provision()
    assert site.sh(facts) == before
    assert "udp dport 8084 accept" in site.sh("nft list ruleset")

    def serves() -> bool:
        call = '{"jsonrpc":"2.0","id":1,"method":"iota_getChainIdentifier"}'
        url = f"http://{site.address}:14267/"
        return '"result"' in site.owner.run("curl", "--noproxy", "*", url, "--json", call).stdout

    until_sync(serves, what="a wallet is served", every=1.0)
    site.sh("mv /opt/nodegate/lib/python3.* /opt/nodegate/lib/python3.0")  # as a new Python sees it
    site.reboot(NEW)
    site.until_reachable()
    assert database(site) == "synced\n"
    until_sync(lambda: "nodegate provision" in site.sh("journalctl -b -u nodegate"), what="the advice")
    site.provision()
    until_sync(serves, what="a wallet is served again", every=1.0)
    site.provision(outcome="same")


def test_an_adopted_node_keeps_its_database_and_its_settings_need_an_answer_of_their_own(
    site: UsedHost,
) -> None:
    add_owners_node(site)
    site.host.put(f"{UNIT}.d/override.conf", "[Service]\nUser=iota\n")
    site.answer(site.refusal(), "adopt")
    refusal = site.refusal()
    assert "/opt/iota/config/fullnode.yaml: this file would be replaced" in refusal
    site.answer(refusal, "adopt")
    site.provision()
    assert database(site) == "synced\n"
    assert site.sh("systemctl show --property=User --value iota-node") == "iota-node\n"
    assert site.sh(f"cat {COPIES}/opt/iota/config/fullnode.yaml") == CONFIG
    assert site.sh(f"cat {COPIES}{UNIT} {COPIES}{UNIT}.d/*").count("User=iota\n") == 2
    site.provision(outcome="same")
    site.answers = ""
    assert "/opt/iota: the new node would not use" in site.refusal()


def test_a_node_that_is_given_up_leaves_its_data_and_later_runs_need_no_answer(site: UsedHost) -> None:
    add_owners_node(site)
    site.answer(site.refusal(), "give up")
    assert f"Would do: keep a copy of {UNIT}" in site.provision("--check", "--diff")["changes"]
    site.provision()
    assert database(site) == "mainnet\n"
    assert site.sh(f"cat {STORE}; stat --format=%U /opt/iota") == "synced\niota\n"
    assert not site.host.answers(WEBSITE)
    site.answers = ""
    site.provision(outcome="same")

    site.sh("systemctl start nftables; nft add table ip docker-bridges; systemctl restart nftables")
    assert {"docker-bridges", "nodehost"} <= set(site.sh("nft list tables").split())


def test_the_owners_rules_and_keys_can_be_kept_and_later_given_up(site: UsedHost) -> None:
    nat = "flush ruleset\ntable ip vpn {\n chain out { type nat hook postrouting priority 100; oifname wan masquerade; }\n}\n"
    site.host.put("/etc/nftables.conf", nat)
    site.sh("systemctl enable --now nftables; nft add table ip docker-bridges")
    site.sh("useradd -m -g users admin; echo 'admin ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/admin")
    keys = "/home/admin/.ssh/authorized_keys"
    site.host.put(keys, f"{OTHER_KEY}\n")
    refusal = site.refusal()
    site.answer(refusal, "keep")
    site.provision()
    assert "docker-bridges" in site.sh("nft list tables")
    site.reboot(NEW)
    assert site.logs_in(NEW)
    site.until_reachable()
    assert site.sh("nft list tables | sort") == "table inet nodehost\ntable ip vpn\n"
    assert OTHER_KEY in site.sh(f"cat {keys}")
    site.provision(outcome="same")

    site.answers = ""
    site.answer(refusal, "give up")
    site.provision()
    assert site.logs_in(NEW)
    assert OTHER_KEY not in site.sh(f"cat {keys}")
    assert "masquerade" not in site.sh("cat /etc/nftables.conf")
    assert site.sh(f"cat {COPIES}/etc/nftables.conf").startswith(nat)
    assert OTHER_KEY in site.sh(f"cat {COPIES}{keys}")
