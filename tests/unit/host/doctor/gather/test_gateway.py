"""What stands before a node: shared addresses, versions, sockets, secrets and certificates."""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from nodegate.host.doctor.gather import gateway
from nodegate.host.doctor.gather.base import Unknown
from support.certificates import Authority
from support.hosts.fakehost import FakeHost

KEEPALIVED = """\
vrrp_instance shared {
    interface eth0
    unicast_peer {
        192.0.2.2  # the other one
        ! 192.0.2.3
    }
    virtual_ipaddress {
        192.0.2.100/24 dev eth0
    }
    virtual_ipaddress_excluded {
        2001:db8::100/64
    }
}
"""


def test_keepaliveds_addresses_and_peers_are_those_of_its_blocks(fake_host: FakeHost) -> None:
    assert gateway.keepalived({}) is None
    fake_host.unit("keepalived.service", Restart="always")
    assert gateway.keepalived({}) == {"restart": "always", "addresses": [], "peers": []}
    fake_host.unit("keepalived.service", Restart="no", ActiveState="inactive")
    assert gateway.keepalived({}) is None, "installed, but without a configuration"
    fake_host.files["/etc/keepalived/keepalived.conf"] = KEEPALIVED
    found = gateway.keepalived({})
    assert found is not None
    assert found["addresses"] == ["192.0.2.100", "2001:db8::100"]
    assert found["peers"] == ["192.0.2.2"]


def test_versions_come_from_nodegate_or_else_from_haproxy_itself(fake_host: FakeHost) -> None:
    assert gateway.versions({}) == {"nodegate": None, "haproxy": None}
    fake_host.prints(
        "haproxy", "HAProxy version 2.6.12-1+deb12u1 2023/12/16 - https://haproxy.org/\nStatus: old"
    )
    assert gateway.versions({}) == {"nodegate": None, "haproxy": "2.6.12-1+deb12u1"}
    fake_host.prints(
        "nodegate", '{"nodegate": "0.3", "haproxy": "2.8.1", "haproxy_fault": null, "python": "3"}'
    )
    assert gateway.versions({}) == {"nodegate": "0.3", "haproxy": "2.8.1", "haproxy_fault": None}
    fake_host.prints("nodegate", "broken", code=1)
    with pytest.raises(Unknown, match="nodegate version --json ended with 1"):
        gateway.versions({})


def test_a_socket_counts_once_and_is_shielded_by_a_closed_directory(
    fake_host: FakeHost, tmp_path: Path
) -> None:
    places = []
    with ExitStack() as stack:
        for name, mode in (("open", 0o755), ("closed", 0o700)):
            folder = Path("/tmp") / f"{tmp_path.name}-{os.getpid()}-{name}"
            folder.mkdir()
            stack.callback(folder.rmdir)
            places.append(folder / "haproxy.sock")
            held = stack.enter_context(socket.socket(socket.AF_UNIX))
            held.bind(str(places[-1]))
            stack.callback(places[-1].unlink)
            places[-1].chmod(0o666)
            folder.chmod(mode)
        others = ["/run/other.sock", "@haproxy", "/run/haproxy-that-is-gone.sock", f"{tmp_path}/state-of/x"]
        lines = ["Num RefCount Path", *(f"0: 2 {path}" for path in (*places, places[0], *others))]
        fake_host.files["/proc/net/unix"] = "\n".join(lines)
        found = gateway.sockets({"states": [str(tmp_path / "state")]})
    assert found == [
        {"path": str(place), "mode": 0o666, "shielded": shielded}
        for place, shielded in zip(places, (False, True), strict=True)
    ]


def test_files_with_secrets_are_detected_by_content_or_location(
    fake_host: FakeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway, "_SECRETS", ())
    monkeypatch.setattr(gateway, "_STATES", ())
    state = tmp_path / "state"
    (state / "config").mkdir(parents=True)
    for name, text in (
        ("a.toml", 'api_key = "x"'),
        ("b.toml", "# password = x"),
        ("c.txt", "a tokenizer"),
        ("d", "no word"),
        ("state/token", "x"),
        ("state/registry.db", ""),
        ("state/config/x.pem", "-----BEGIN PRIVATE KEY-----"),
        ("state/config/y.pem", "-----BEGIN CERTIFICATE-----"),
        ("state/other", "password = x"),
    ):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o640)
    found = gateway.secrets({"secrets": [f"{tmp_path}/*"], "states": [str(state)], "node_port": 1})
    names = {str(Path(item["path"]).relative_to(tmp_path)) for item in found["files"]}
    assert names == {"a.toml", "d", "state/token", "state/registry.db", "state/config/x.pem"}
    assert {item["mode"] for item in found["files"]} == {0o640}
    assert found["closed"] == []


def test_certificates_come_from_the_default_paths_and_the_configured_ones(
    fake_host: FakeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gateway, "_CERTIFICATES", (f"{tmp_path}/*.pem",))
    pem = Authority().issue("gateway.example")
    mine = tmp_path / "mine.crt"
    gone = tmp_path / "gone.crt"
    (tmp_path / "usual.pem").write_text(pem)
    (tmp_path / "key.pem").write_text("-----BEGIN PRIVATE KEY-----")
    mine.write_text(pem)
    fake_host.files["/etc/nodegate/nodegate.toml"] = f'[gateway]\ntls_certificate = "{mine}"\n'
    found = gateway.certificates({"certificates": [str(gone)]})
    assert [Path(item["path"]).name for item in found] == ["usual.pem", "mine.crt", "gone.crt"]
    assert all(item["chain"][0] in pem for item in found[:2])
    assert found[2]["unknown"] == "is not there, or in a directory closed to this user"
