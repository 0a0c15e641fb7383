"""The guide on bare Debian hosts, over real SSH by real Ansible, from the first command to a pair of gateways, and what can
go wrong on the way."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from nodegate.host.provision.run import ROLE
from nodegate.host.provision.variables import GATEWAY
from support import TEST_TIMEOUT, until_sync
from support.cluster.consulpackage import consul_binary
from support.hosts.acme import AcmeServer
from support.hosts.gatewaypair import Pair, become_a_pair
from support.hosts.provisionbed import (
    ADDRESS,
    GUIDE,
    HOME,
    NAME,
    NEIGHBOURS,
    Bed,
    bare_host,
    commands,
    documents,
    snapshot,
)
from support.hosts.publicnode import (
    SSH_PORT,
    a_bundle_has_the_nodes_own_words,
    node_and_gateway_run_unprivileged,
    only_the_gateway_is_open,
    pid_of,
    ssh_has_moved_and_root_is_refused,
    traffic_outlives_nodegate,
)
from support.packages.bytecode import LIST_UNCOMPILED

pytestmark = [pytest.mark.scenario, pytest.mark.system, pytest.mark.timeout(3600)]

ADDED = "tcp://198.51.100.77:15600"


def test_the_guide_makes_a_bare_host_a_public_node_and_another_one_its_partner(tmp_path: Path) -> None:
    pytest.importorskip("ansible", reason="needs ansible-core: see scripts/setup")
    consul = consul_binary()
    with bare_host(tmp_path) as bed:
        _a_refusal_explains_why_nothing_was_changed(bed)
        _the_guide_is_true(bed)
        ssh_has_moved_and_root_is_refused(bed)
        node_and_gateway_run_unprivileged(bed)
        only_the_gateway_is_open(bed)
        traffic_outlives_nodegate(bed)
        a_bundle_has_the_nodes_own_words(bed)

        acme = AcmeServer(bed.net.hosts[2], tmp_path, names_at=bed.host.address)
        acme.start()
        _wallets_ask_by_https(bed, acme)
        _the_next_certificate_needs_no_reload(bed)

        pair = become_a_pair(bed, consul)
        _a_removed_key_lets_nobody_in_and_a_cut_connection_is_put_back(bed)
        _a_removed_administrator_is_gone_and_the_node_healed(bed)
        again = bed.provision("fleet.toml")
        assert {name: (host["outcome"], host["changes"]) for name, host in again.items()} == {
            "node1": ("same", []),
            "node2": ("same", []),
        }
        _partners_share_an_address(pair)


def _a_refusal_explains_why_nothing_was_changed(bed: Bed) -> None:
    """Of two hosts in one run: one would lock its operator out, the other one does not let him become root."""
    document = bed.document(
        "lockout.toml",
        (f'keys = ["{bed.host.key}.pub"]', 'keys = ["bob.pub"]'),
        ('first_user = "root"', 'first_user = "ops"'),
        ("[node]", f'[[hosts]]\nname = "own"\naddress = "{bed.own.address}"\n\n[node]'),
        ("[firewall]", '[firewall]\nssh_from = ["203.0.113.0/24"]'),
    )
    reports = bed.provision(document, code=1)
    assert reports["own"]["outcome"] == "refused"
    assert "ssh.key is not among the keys of admin: you would be locked out" in reports["own"]["message"]
    assert "ssh_from does not include" in reports["own"]["message"]
    assert "may not become root" in reports["node1"]["message"]
    assert "--ask-sudo-password" in reports["node1"]["message"]


def _the_guide_is_true(bed: Bed) -> None:
    """Word for word, on the reader's own machine."""
    bed.follow("Install nodegate on your workstation")
    neighbours = " ".join(NEIGHBOURS)
    bed.follow("Write the fleet file", f"iri\n{bed.host.address}\n\n\n\n{neighbours}\n")
    written = [(bed.own.root / HOME / name).read_text() for name in ("fleet.toml", "nodegate.toml")]
    assert [text.replace(bed.host.address, ADDRESS) for text in written] == documents()

    status, curl, doctor, password, tunnel = commands("Verify the result")
    bare = doctor.replace("admin@", "root@").replace(str(SSH_PORT), "22 -o StrictHostKeyChecking=accept-new")
    assert {"ssh-root-login", "ssh-port", "firewall-default-drop"} <= _audit(bed, bare)["fail"]

    before = snapshot(bed.host, "/etc", "/home")
    preview, run = commands("Provision the server")
    assert bed.reached(preview).returncode == 0
    assert snapshot(bed.host, "/etc", "/home") == before
    done = bed.reached(run)
    assert done.returncode == 0, done.stdout + done.stderr
    login = f"ssh -p {SSH_PORT} admin@{bed.host.address}"
    assert done.stderr.splitlines()[0].endswith(login), "before SSH moves"
    assert done.stdout.splitlines()[-1].strip() == f"log in with: {login}"

    until_sync(lambda: bed.typed(status).returncode == 0, what="the gateway is content")
    assert "latestMilestoneIndex" in bed.typed(curl).stdout
    assert bed.host.must("/opt/nodegate/bin/python", *LIST_UNCOMPILED) == ""
    found = _audit(bed, doctor)
    assert found["fail"] == set()
    assert {
        "node-runs",
        "node-answers",
        "gateway-runs",
        "gateway-answers",
        "upgrades",
        "kernel-network",
    } <= found["pass"]
    assert "is set" in bed.typed(password, "a password for the test\n").stdout
    page = "curl --silent --retry 9 --retry-connrefused --location http://127.0.0.1:9780/"
    assert "password" in bed.typed(f"{tunnel} & {page}; kill $!").stdout


def _audit(bed: Bed, line: str) -> dict[str, set[str]]:
    """The rules by what the guide's `nodegate doctor` finds."""
    (host,) = json.loads(bed.typed(f"{line} --json").stdout)["hosts"]
    assert host["error"] is None, host["error"]
    results: list[dict[str, Any]] = host["results"]
    return {
        state: {row["rule"] for row in results if row["state"] == state}
        for state in ("pass", "fail", "unknown")
    }


def _wallets_ask_by_https(bed: Bed, acme: AcmeServer) -> None:
    """The guide's last section, with an ACME server of the test's own."""
    (table,) = GUIDE.section("Certificate").blocks("toml")
    for folder in (bed.own.root / HOME, bed.folder):
        text = (folder / "nodegate.toml").read_text()
        (folder / "nodegate.toml").write_text(re.sub(r"\[gateway\]\n(?:.+\n)*", table, text, count=1))
    provision, get, curl = commands("Certificate")
    assert bed.reached(provision).returncode == 0
    bed.own.must("sh", "-c", f"echo {bed.host.address} {NAME} >> /etc/hosts")
    acme.be_asked_by(bed.host)
    acme.be_trusted_by(bed.own)
    assert bed.typed(curl).returncode != 0, "nobody has vouched for the host yet"
    assert (
        "the gateway serves with this certificate within 10 seconds, which is valid until"
        in bed.typed(get).stdout
    )
    until_sync(
        lambda: "latestMilestoneIndex" in bed.typed(curl).stdout, what="a wallet is answered", every=1.0
    )
    assert bed.host.must("stat", "--format=%a", "/etc/nodegate/certificate.pem") == "600\n"
    challenge = f"{NAME}/.well-known/acme-challenge/x"
    words = " ".join(
        f"-o /dev/null {url}" for url in (f"http://{NAME}/", f"http://{challenge}", f"https://{challenge}")
    )
    assert bed.typed(f"curl --silent --write-out '%{{http_code}} ' {words}").stdout == "404 503 503 "


def _the_next_certificate_needs_no_reload(bed: Bed) -> None:
    look = f"openssl s_client -connect {NAME}:443 -servername {NAME} < /dev/null 2> /dev/null | openssl x509 -noout -serial"
    first = bed.typed(look).stdout
    processes = set(bed.host.must("pgrep", "haproxy").split())
    assert first.startswith("serial=")
    renewed = bed.host.inside(
        "certbot", "renew", "--force-renewal", "--no-random-sleep-on-renew", timeout=TEST_TIMEOUT
    )
    assert renewed.returncode == 0, renewed.stdout + renewed.stderr
    until_sync(lambda: bed.typed(look).stdout not in {"", first}, what="the next one is served", every=1.0)
    # One from before an earlier reload may have ended meanwhile.
    assert set(bed.host.must("pgrep", "haproxy").split()) <= processes


def _a_removed_key_lets_nobody_in_and_a_cut_connection_is_put_back(bed: Bed) -> None:
    """Also repairs drift, and handles a mistake in the document. On the other host the network blocks the
    new port, and SSH rolls back by itself."""
    host = bed.host
    bob = bed.folder / "bob"
    assert host.ssh("sudo", "whoami", user="admin", port=SSH_PORT, key=bob).stdout == "root\n"
    host.must("nft", "add", "rule", "inet", "nodehost", "input", "tcp", "dport", "8899", "accept")
    host.must("systemctl", "disable", "--now", "--quiet", "iri")
    add = ("neighbours", "add", ADDED, "--file", "/etc/default/iri-neighbours", "--only-file")
    host.must(f"{GATEWAY}/bin/nodegate", *add)
    keys = host.key.with_suffix(".pub")
    keys.write_text(keys.read_text().splitlines(keepends=True)[0])
    for command in (
        "add table inet provider",
        "add chain inet provider input { type filter hook input priority -10; policy accept; }",
        f"add rule inet provider input tcp dport {SSH_PORT} drop",
    ):
        bed.own.must("nft", command)
    before = snapshot(bed.own, "/etc/ssh", "/etc/nftables.conf")

    reports = bed.provision(bed.document("mistake.toml", ('"-Xmx4g"', '"-Xbad"')), code=1)
    changes = set(reports["node1"]["changes"])
    assert {"Remove keys: bob (admin)", "Load SSH and firewall", "Start services: iri.service"} <= changes
    assert "iri.service does not stay up:\nUnrecognized option: -Xbad" in reports["node1"]["message"]
    assert "8899" not in host.must("nft", "list", "ruleset")
    assert "Permission denied" in host.ssh("true", user="admin", port=SSH_PORT, key=bob).stderr

    assert reports["node2"]["message"].startswith("SSH and firewall were put back as they were.")
    assert not any("SSH" in change for change in reports["node2"]["changes"])
    assert snapshot(bed.own, "/etc/ssh", "/etc/nftables.conf") == before
    bed.own.must("nft", "delete", "table", "inet", "provider")


def _a_removed_administrator_is_gone_and_the_node_healed(bed: Bed) -> None:
    """The next one was there before: she gets her home back, but nobody else whom its keys let in."""
    home = "/home/carol"
    bob = bed.folder / "bob"
    bed.host.must("useradd", "--create-home", "carol")
    bed.host.must("install", "-d", "-o", "carol", "-m", "0700", f"{home}/.ssh")
    bed.host.put(f"{home}/.ssh/authorized_keys", bob.with_suffix(".pub").read_text(), 0o600)
    bed.host.must("sh", "-c", (ROLE / "roles/nodehost/files/dismiss.sh").read_text(), "dismiss", "carol")
    bed.document(
        "fleet.toml", ('first_user = "root"', 'first_user = "admin"'), ('user = "admin"', 'user = "carol"')
    )
    reports = bed.provision("fleet.toml")
    assert {"Remove users: admin", "Restart services: iri.service"} <= set(reports["node1"]["changes"])
    for host in (bed.host, bed.own):
        assert host.ssh("sudo", "whoami", user="carol", port=SSH_PORT, key=bed.host.key).stdout == "root\n"
        assert "Permission denied" in host.ssh("true", user="admin", port=SSH_PORT, key=bed.host.key).stderr
    assert "Permission denied" in bed.host.ssh("true", user="carol", port=SSH_PORT, key=bob).stderr
    assert ADDED in bed.host.must("cat", f"/proc/{pid_of(bed, 'iri')}/environ")


def _partners_share_an_address(pair: Pair) -> None:
    pair.runs_as_provisioned()
    pair.reports_split_brain_and_the_firewall_that_caused_it()
    pair.outlives_a_killed_keepalived()
