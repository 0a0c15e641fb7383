"""`nodegate setup` on a booted Debian 13 with a running node. certbot is real, and Pebble stands in for Let's Encrypt."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from nodegate.errors import NotFound
from nodegate.kinds import conventions_of
from support import until_sync
from support.hosts import hostimage, hostlab, netlab
from support.hosts.acme import AcmeServer, needs_pebble
from support.hosts.iota_release import published, with_server
from support.hosts.provisionbed import snapshot
from support.hosts.setupbed import (
    AGAIN,
    SIMULATOR,
    SSH_PORT,
    install_nodegate,
    login_methods,
    start_service,
    typed,
)
from support.hosts.wayout import way_out
from support.manual import Page
from support.nodes.rebased_pool import rpc

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(2400), needs_pebble]

DOMAIN = "rpc.example.org"
OTHER_SERVICE, METRICS = 8899, 9184
HEALTH = "/iota.grpc.v1.ledger_service.LedgerService/GetHealth"


def start_services(host: hostlab.Debian) -> None:
    """Start a node and two other public services."""
    start_service(
        host,
        "iota-node",
        f"{SIMULATOR} --kind=rebased --base-port=9000",
    )
    for port in (OTHER_SERVICE, METRICS):
        start_service(host, f"other-{port}", f"/usr/bin/python3 -m http.server {port}")
    until_sync(lambda: ":9000" in host.must("ss", "-ltn"), within=120, what="the node listens")


def serves(host: hostlab.Debian) -> bool:
    call = ("--silent", "--json", json.dumps(rpc("iota_getChainIdentifier")), f"https://{DOMAIN}/")
    return '"result"' in host.inside("curl", *call).stdout


def test_from_a_running_node_to_a_hardened_public_one(tmp_path: Path) -> None:
    (command,) = Page.read("guides/public-iota-node.md").section("Set up the server").commands()
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT) as host,
    ):
        way.show(host.root)
        install_nodegate(host)
        start_services(host)
        acme = AcmeServer(net.hosts[1], tmp_path, names_at=net.hosts[1].address)
        acme.start()
        acme.be_asked_by(host)
        acme.be_trusted_by(host)

        code, text = typed(host, command, answers=f"{DOMAIN}\n\nyou@example.org\ny\n")
        assert (code, f"{DOMAIN} has no address yet" in text) == (1, True)
        assert "password" in login_methods(host, 22)
        assert (host.answers(OTHER_SERVICE), host.answers(METRICS)) == (True, False)

        host.must("sh", "-c", f"echo {host.address} {DOMAIN} >> /etc/hosts")
        code, text = typed(host, AGAIN)
        assert (code, f"cannot reach port 80 of {DOMAIN}" in text) == (1, True)

        acme.resolve_to(host.address)
        code, text = typed(host, AGAIN)
        assert (code, f"public at https://{DOMAIN}/" in text, "One step is left" in text) == (0, True, True)
        assert "password" in login_methods(host, 22)

        code, text = typed(host, AGAIN, port=SSH_PORT)
        assert (code, "SSH accepts only keys" in text) == (0, True)
        assert not host.answers(22)
        assert "password" not in login_methods(host, SSH_PORT)
        assert host.inside("nodegate", "doctor").returncode != 2

        before = snapshot(host, "/etc"), host.must("systemctl", "show", "nodegate", "--property=MainPID")
        assert typed(host, AGAIN, port=SSH_PORT)[0] == 0
        assert (
            snapshot(host, "/etc"),
            host.must("systemctl", "show", "nodegate", "--property=MainPID"),
        ) == before

        booted = host.reboot(SSH_PORT)
        until_sync(lambda: serves(booted), within=120, every=1, what="it serves after the reboot")


def test_root_installs_a_node_behind_ufw_without_a_domain(tmp_path: Path) -> None:
    with (
        netlab.network(1) as net,
        way_out(net.address) as way,
        published(tmp_path / "release"),
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT) as host,
    ):
        way.show(host.root)
        install_nodegate(host)
        host.put("/root/.ssh/authorized_keys", host.key.with_suffix(".pub").read_text(), 0o600)
        firewall = "sudo apt-get --yes install ufw && sudo ufw allow 22/tcp && sudo ufw --force enable"
        assert host.as_user(firewall).returncode == 0
        shutil.copytree(tmp_path / "release", host.root / "srv/release")
        start_service(
            host, "release", "/usr/bin/python3 -m http.server --bind 127.0.0.1 --directory /srv/release 8000"
        )
        setup = f"/home/{hostimage.USER}/.local/bin/nodegate setup --yes"

        code, text = typed(host, setup, user="root")
        assert (code, "--install-node VERSION" in text) == (NotFound.exit_code, True)
        assert not (host.root / "etc/nodegate").exists()

        # The host has no way to IOTA's servers, so the download fails until the fleet file names the stand-in.
        assert "the download failed" in typed(host, f"{setup} --install-node 1.36.2", user="root")[1]
        fleet = host.root / "etc/nodegate/fleet.toml"
        fleet.write_text(with_server(fleet.read_text(), "http://127.0.0.1:8000"))
        url = f"public at http://{host.address}:14267/"
        until_sync(lambda: url in typed(host, setup, user="root")[1], within=600, every=1)
        assert host.answers(14267)

        code, text = typed(host, AGAIN, user="root", port=SSH_PORT)
        assert "One step is left" in text, "root's login confirms nothing"
        code, text = typed(host, AGAIN, user="admin", port=SSH_PORT)
        assert (code, "SSH accepts only keys" in text) == (0, True)
        assert "Permission denied" in host.ssh("true", user="root", port=SSH_PORT).stderr


@pytest.mark.parametrize("apis", [("rebased-grpc",), ("rebased", "rebased-grpc")], ids=["only gRPC", "both"])
def test_a_nodes_grpc_is_published_at_the_same_name_port_and_certificate(
    tmp_path: Path, apis: tuple[str, ...]
) -> None:
    grpc = pytest.importorskip("grpc", reason="needs grpcio: see scripts/setup")
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], tmp_path, suite=hostimage.NEXT) as host,
    ):
        way.show(host.root)
        install_nodegate(host)
        for kind in apis:
            port = conventions_of(kind).port
            start_service(host, kind, f"{SIMULATOR} --kind={kind} --base-port={port} --control=0")
            until_sync(
                lambda port=port: f":{port}" in host.must("ss", "-ltn"), within=120, what="the node listens"
            )
        acme = AcmeServer(net.hosts[1], tmp_path, names_at=host.address)
        acme.start()
        acme.be_asked_by(host)
        acme.be_trusted_by(host)
        host.must("sh", "-c", f"echo {host.address} {DOMAIN} >> /etc/hosts")

        def has_grpc() -> bool:
            roots = grpc.ssl_channel_credentials(
                (host.root / "etc/ssl/certs/ca-certificates.crt").read_bytes()
            )
            with grpc.secure_channel(
                f"{host.address}:443", roots, [("grpc.ssl_target_name_override", DOMAIN)]
            ) as channel:
                return channel.unary_unary(HEALTH).future(b"", timeout=30).code() is grpc.StatusCode.OK

        code, text = typed(host, f'sudo "$(command -v nodegate)" setup --yes --domain {DOMAIN}')
        assert (code, f"public at https://{DOMAIN}/" in text) == (0, True)
        assert (has_grpc(), serves(host)) == (True, "rebased" in apis)
        if "rebased" in apis:
            for port, is_published in (("''", False), ("", False), ("50051", True)):
                assert typed(host, f"{AGAIN} --yes {port and '--grpc'} {port}")[0] == 0
                assert (has_grpc(), serves(host)) == (is_published, True)
