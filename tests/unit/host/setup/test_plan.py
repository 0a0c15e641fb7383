"""The fleet file that `nodegate setup` writes, and its explanations."""

import pytest

from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import Release
from nodegate.host.setup import edits, plan

REFUSED = "Type: connection\n  Detail: Fetching http://rpc.example.org/.well-known/acme-challenge/x: Connection refused"


def test_the_nodes_apis_are_closed_and_all_other_services_stay_open():
    listening = ["9000/tcp", "9184/tcp", "25/tcp", "51820/udp", "25/tcp"]
    ports = plan.ports_for(
        plan.Ports(), nodes=[("rebased", 9000)], former_nodes=[], listening=listening, added=listening
    )
    assert ports == plan.Ports(kept=("8084/udp", "25/tcp", "51820/udp"), closed=("9000/tcp", "9184/tcp"))


def test_another_node_changes_only_the_nodes_ports():
    ports = plan.Ports(kept=("8084/udp", "25/tcp", "8545/tcp"), closed=("9000/tcp", "3306/tcp"))
    listening = ["9000/tcp", "8545/tcp", "25/tcp", "3306/tcp", "6379/tcp"]
    former = [("rebased", 9000)]
    assert plan.ports_for(ports, nodes=former, former_nodes=former, listening=listening, added=[]) == ports
    changed = plan.ports_for(ports, nodes=[("evm", 8545)], former_nodes=former, listening=listening, added=[])
    assert set(changed.closed) == {"3306/tcp", "8545/tcp"}
    assert set(changed.kept) & {"8084/udp", *listening} == {"25/tcp", "9000/tcp"}


@pytest.mark.parametrize(
    ("present", "chosen"), [({22}, 19522), ({2222}, 2222), ({22, 2222}, 2222), (set(), 19522)]
)
def test_a_port_that_the_owner_has_chosen_for_ssh_stays(present, chosen):
    assert plan.ssh_port_for(present) == chosen


@pytest.mark.parametrize(
    "release", [None, Release(network="testnet", version="1.36.2", architecture="arm64")]
)
def test_the_fleet_file_is_valid_and_later_ports_are_added_to_the_owners_edits(tmp_path, release):
    text = plan.fleet_text(address="2001:db8::1", admin="ops", ssh_port=19522, interfaces=["br-*"])
    text = edits.with_release(edits.with_host_ports(text, plan.Ports(kept=("25/tcp",))), release)
    text = edits.with_open_ports(text, [14267]) + "\n[system] # mine\nupgrades = false\n"
    assert edits.with_release(edits.with_open_ports(text, [14267]), release) == text
    (tmp_path / "fleet.toml").write_text(edits.with_open_ports(text, [14267, 443, 80]))
    fleet = read_fleet(tmp_path / "fleet.toml").fleet
    assert [each.port for each in fleet.firewall.open] == [14267, 80, 443]
    assert (fleet.hosts[0].local, fleet.hosts[0].keep, fleet.system.upgrades) == (True, ("25/tcp",), False)
    assert (fleet.node is None) == (release is None)


@pytest.mark.parametrize(
    ("resolved", "output", "expected"),
    [
        ([], "", "has no address yet"),
        (
            ["192.0.2.1"],
            "Detail: DNS problem: NXDOMAIN looking up A for rpc.example.org",
            "has no address yet",
        ),
        (["198.51.100.7"], REFUSED, "points to 198.51.100.7, but this server has 192.0.2.1"),
        (["192.0.2.1", "2001:db8::9"], REFUSED, "points to 2001:db8::9"),
        (["192.0.2.1"], REFUSED, "cannot reach port 80"),
        (["192.0.2.1"], "too many certificates already issued", "certbot has failed: too many certificates"),
    ],
)
def test_a_missing_certificate_is_explained_by_its_cause(resolved, output, expected):
    assert expected in plan.certificate_advice("rpc.example.org", resolved, ["192.0.2.1"], output)


def test_a_bridge_that_leads_to_other_hosts_is_not_taken_for_a_containers():
    assert "br-*" in plan.container_interfaces(["lo", "eth0"])
    assert "br-*" not in plan.container_interfaces(["lo", "br-ex"])
