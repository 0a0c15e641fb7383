"""A changed answer takes back what the former one has added, and nothing else."""

import tomllib

import pytest

from nodegate.host.provision.gateway_config import with_https
from nodegate.host.provision.rebased import Release
from nodegate.host.setup import edits, plan

FLEET = plan.fleet_text(address="192.0.2.1", admin="ops", ssh_port=19522, kept_files=["/etc/nftables.conf"])


def node_file(kind, port, pool=""):
    return (
        f'[pools.main]\n{pool}\n[[nodes]]\nurl = "http://127.0.0.1:{port}"\nkind = "{kind}"\npool = "main"\n'
    )


@pytest.mark.parametrize(
    ("listen", "plain"),
    [
        ('["[::]:443", "*:443"]', ["[::]:14267", "*:14267"]),
        ('["[::]:8080"]', ["[::]:8080"]),
    ],
)
def test_a_withdrawn_domain_leaves_plain_http(listen, plain):
    text = edits.without_https(with_https(f"[gateway]\nlisten = {listen}\nmaxconn = 9 # mine\n"))
    assert tomllib.loads(text) == {"gateway": {"listen": plain, "maxconn": 9}}
    assert "# mine" in text


def test_the_owners_own_certificate_stays():
    text = '[gateway]\nlisten = ["[::]:443"]\ntls_certificate = "mine.pem"\n'
    assert edits.without_https(text) == text


def test_https_stays_for_the_owners_further_certificates():
    text = (
        with_https('[gateway]\nlisten = ["[::]:443"]\n')
        + '[[gateway.certificates]]\ncertificate = "mine.pem"\n'
    )
    assert edits.without_https(text) == text


def test_a_node_of_another_kind_replaces_its_pools_settings():
    old = "[probe]\ntimeout = 3\n" + node_file("rebased", 9000, "grpc = true\ncache_changing_state = true")
    found = tomllib.loads(edits.with_node_of(old, node_file("evm", 8545)))
    assert (found["nodes"], found.get("pools", {}), found["probe"]) == (
        [{"url": "http://127.0.0.1:8545", "kind": "evm", "pool": "main"}],
        {},
        {"timeout": 3},
    )


def test_a_node_of_the_same_kind_keeps_the_owners_settings_of_the_pool():
    old = node_file("rebased", 9000, "grpc = true\nretries = 1")
    found = tomllib.loads(edits.with_node_of(old, node_file("rebased", 9001)))
    assert found["pools"] == {"main": {"retries": 1}}


def test_a_former_port_is_closed_unless_the_owner_has_limited_its_sources():
    fleet = FLEET + '\n[firewall]\nopen = [{port = 443}, {port = 80, sources = ["192.0.2.9"]}, {port = 25}]\n'
    found = tomllib.loads(edits.with_open_ports(fleet, [14267], former=[80, 443]))
    assert [each["port"] for each in found["firewall"]["open"]] == [80, 25, 14267]


def test_the_owners_answers_about_files_stay_when_the_ports_change():
    (host,) = tomllib.loads(edits.with_host_ports(FLEET, plan.Ports(kept=("25/tcp",), closed=("9000/tcp",))))[
        "hosts"
    ]
    assert (host["keep"], host["give_up"]) == (["/etc/nftables.conf", "25/tcp"], ["9000/tcp"])


def test_a_mistyped_release_is_replaced_with_all_its_downloads():
    def release(version):
        return Release(network="mainnet", version=version, architecture="x86_64")

    mistyped = edits.with_release(FLEET, release("1.3.62"))
    corrected = tomllib.loads(edits.with_release(mistyped, release("1.36.2")))
    assert corrected == tomllib.loads(edits.with_release(FLEET, release("1.36.2")))
    assert tomllib.loads(edits.with_release(mistyped, None)) == tomllib.loads(FLEET)


def test_the_owners_own_downloads_outlast_a_release():
    fleet = f'{FLEET}\n[[downloads]]\nurl = "https://example.org/consul"\nsha256 = ""\n'
    first = edits.with_release(fleet, Release(network="mainnet", version="1.3.62", architecture="x86_64"))
    testnet = Release(network="testnet", version="1.36.2", architecture="x86_64")
    second = edits.with_release(first, testnet)
    assert tomllib.loads(second) == tomllib.loads(edits.with_release(fleet, testnet))
    assert tomllib.loads(edits.with_release(second, None)) == tomllib.loads(fleet)


def test_the_owners_own_node_of_another_kind_stays():
    fleet = f'{FLEET}\n[node]\nkind = "geth"\n'
    assert edits.with_release(fleet, None) == fleet
