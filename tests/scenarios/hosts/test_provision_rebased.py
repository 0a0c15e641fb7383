"""The provisioning guide's IOTA Rebased node on a booted Debian 12, with stand-ins for IOTA's programs and servers."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from support import until_sync
from support.certificates import Authority
from support.hosts import hostlab, netlab
from support.hosts.iota_release import published, with_server
from support.hosts.provisionbed import ADDRESS, GUIDE, Bed
from support.hosts.wayout import way_out

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(1800)]

TLS = '[gateway]\ntls_listen = ["*:443"]\ntls_certificate = "site.pem"\n'


def test_a_downloaded_node_starts_from_a_snapshot(tmp_path: Path) -> None:
    pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")
    with (
        netlab.network(2) as net,
        way_out(net.address) as way,
        hostlab.host(net.hosts[0], tmp_path) as host,
        published(tmp_path / "served") as url,
    ):
        way.show(host.root)
        host.put("/root/.ssh/authorized_keys", host.key.with_suffix(".pub").read_text(), 0o600)
        guide = GUIDE.replace(
            {
                ADDRESS: host.address,
                "~/.ssh/id_ed25519": str(host.key),
                "[ssh]\n": '[ssh]\nknown_hosts = "known_hosts"\n',
                'package = "nodegate[dashboard]"': 'files = {"site.pem" = "site.pem"}',
            }
        )
        fleet, gateway = guide.section("Write the fleet file").blocks("toml")
        (tmp_path / "fleet.toml").write_text(with_server(fleet, url))
        (tmp_path / "nodegate.toml").write_text(gateway.replace("[gateway]\n", TLS))
        (tmp_path / "site.pem").write_text(Authority().issue("node1.example.org"))
        bed = Bed(net, host, host, tmp_path)

        (pin,) = guide.section("Download the node").commands()
        assert "4 checksums written" in bed.nodegate(*pin.split()[1:]).stderr
        bed.provision("fleet.toml")
        curl = guide.section("Verify the result").commands()[1] + " --noproxy '*'"
        until_sync(
            lambda: '"result"' in net.hosts[1].run("sh", "-c", curl).stdout,
            what="a wallet is served",
            every=1.0,
        )
        assert (
            host.must("stat", "--format=%U", "/var/lib/iota-node/db/authorities_db/live/store")
            == "iota-node\n"
        )
        assert bed.provision("fleet.toml")["node1"]["changes"] == []

        status = json.loads(host.inside("/usr/local/bin/nodegate", "status", "--json").stdout)
        (audit,) = json.loads(host.inside("/usr/local/bin/nodegate", "doctor", "--json").stdout)["hosts"]
        states = {row["rule"]: row["state"] for row in audit["results"]}
        assert states["node-answers"] == "pass"
        assert not any("OpenSSL" in note for note in status["notes"])
