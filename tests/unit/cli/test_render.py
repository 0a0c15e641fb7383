from __future__ import annotations

import os
from pathlib import Path

import pytest

from support.daemon.daemon_double import Command

CONSUL = ("render", "consul", "--node", "n", "--bind", "192.0.2.1", "--join", "192.0.2.2", "--servers", "3")
KEEPALIVED = (
    "render", "keepalived", "--address", "192.0.2.100/24", "--interface", "eth0", "--own", "192.0.2.1", "--peer", "192.0.2.2",
)  # fmt: skip


def test_files_are_written_whole_with_their_mode_and_nothing_beside_them(command: Command, tmp_path: Path):
    before = os.umask(0)
    try:
        done = command(*CONSUL, "-o", str(tmp_path))
    finally:
        os.umask(before)
    assert (done.code, done.out) == (0, "")
    written = {file: f"{file.stat().st_mode & 0o777:04o}" for file in tmp_path.rglob("*") if file.is_file()}
    printed = command(*CONSUL).out
    for file, mode in written.items():
        assert f"{file.name} (mode {mode})" in printed
        assert str(file) in done.err
    assert set(written.values()) > {"0640"} or "0600" in written.values()
    (tmp_path / "file").touch()
    assert command(*CONSUL, "-o", str(tmp_path / "file")).code == 4


def test_a_file_with_other_content_is_kept(command: Command, tmp_path: Path):
    (tmp_path / "prometheus.yml").write_text("my own jobs")
    for _ in range(2):
        assert command("render", "prometheus", "-o", str(tmp_path)).code == 0
    assert [file.read_text() for file in tmp_path.rglob("*.kept-*")] == ["my own jobs"]


def test_all_hosts_of_a_cluster_can_have_the_first_ones_key(command: Command, tmp_path: Path):
    def key(*options: str) -> str:
        lines = command(*CONSUL, *options).out.splitlines()
        return next(line.strip() for line in lines if line.strip().startswith("encrypt "))

    assert key() != key()
    file = tmp_path / "key"
    first = key()
    for text in (
        f"# made for all\n\n{first}\n",
        first.split('"')[1],
    ):  # as it was written, and as `consul keygen` prints it
        file.write_text(text)
        assert key("--gossip-key-file", str(file)) == first
    file.write_text("one\ntwo\n")
    assert command(*CONSUL, "--gossip-key-file", str(file)).code == 3
    assert command(*CONSUL, "--gossip-key-file", str(tmp_path / "none")).code == 3


def test_keepalived_checks_the_gateways_health_address(command: Command, tmp_path: Path):
    nowhere = command(*KEEPALIVED)
    assert (nowhere.code, "set gateway.health" in nowhere.err) == (3, True)
    assert command(*KEEPALIVED, "--health", "nonsense").code == 3
    assert "9781" in command(*KEEPALIVED, "--health", "127.0.0.1:9781").out
    config = tmp_path / "nodegate.toml"
    config.write_text('[gateway]\nhealth = "127.0.0.1:9999"\n')
    assert "9999" in command(*KEEPALIVED, "-c", str(config)).out


def test_prometheus_scrapes_the_named_gateways_or_the_configured_one(command: Command, tmp_path: Path):
    config = tmp_path / "nodegate.toml"
    config.write_text('[gateway]\nadmin = "192.0.2.9:9780"\n')
    assert "192.0.2.9:9780" in command("render", "prometheus", "-c", str(config)).out
    named = command("render", "prometheus", "-c", str(config), "--target", "192.0.2.1:9780").out
    assert ("192.0.2.1:9780" in named, "192.0.2.9:9780" in named) == (True, False)


@pytest.mark.parametrize(
    ("gateway", "code"), [("frankfurt=192.0.2.11@50.1,8.7", 0), ("frankfurt", 3), ("x=y@1,2", 3)]
)
def test_a_gateway_has_a_name_an_address_and_a_location(gateway: str, code: int, command: Command):
    options = ("--host", "API.example.org.", "--gateway", gateway, "--nameserver", "ns1.example.org")
    done = command("render", "dns", *options, "--network", "198.51.100.0/24 = frankfurt")
    assert done.code == code
    if code == 0:
        assert "zones/api.example.org " in done.out
        assert "198.51.100.0/24 = frankfurt" not in done.err
