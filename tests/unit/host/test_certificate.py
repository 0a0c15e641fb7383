from __future__ import annotations

import os
from pathlib import Path

import pytest

from nodegate.errors import BadDocument, Unsafe
from nodegate.host import certificate
from nodegate.host.certificate import GatewayPaths, install, request
from support.certificates import Authority


def place(folder: Path, gateway: str) -> GatewayPaths:
    config = folder / "nodegate.toml"
    config.write_text(f"[gateway]\n{gateway}\n")
    return GatewayPaths(config=config, state=folder)


def test_chain_and_key_may_be_in_files_of_their_own(tmp_path: Path) -> None:
    pem = Authority().issue("a.example")
    cut = pem.index("-----BEGIN PRIVATE KEY-----")
    chain, key, target = (tmp_path / name for name in ("fullchain.pem", "privkey.pem", "gateway.pem"))
    chain.write_text(pem[:cut])
    key.write_text(pem[cut:])
    where = place(tmp_path, 'tls_certificate = "gateway.pem"')
    assert install([chain, key], where) is not None
    assert target.read_text() == pem
    assert (target.stat().st_mode & 0o777, target.stat().st_uid) == (0o600, os.geteuid())

    with pytest.raises(BadDocument, match="no private key in it"):
        install([chain], where)
    assert target.read_text() == pem


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, whose files the gateway cannot read")
def test_the_gateways_user_can_read_the_certificate_without_an_explicit_state_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chain = tmp_path / "chain.pem"
    target = tmp_path / "gateway.pem"
    chain.write_text(Authority().issue("a.example"))
    target.write_text("damaged")
    os.chown(target, 0, 65534)
    target.chmod(0o640)
    where = place(tmp_path, 'tls_certificate = "gateway.pem"')

    def seen() -> tuple[int, int, int]:
        install([chain], where)
        facts = target.stat()
        return facts.st_uid, facts.st_gid, facts.st_mode & 0o777

    monkeypatch.setattr(certificate, "show", lambda *_: {"User": ""})
    assert seen() == (0, 65534, 0o640)
    monkeypatch.setattr(certificate, "show", lambda *_: {"User": "nobody"})
    assert seen() == (65534, 65534, 0o600)


@pytest.mark.parametrize(
    ("gateway", "key"),
    [('acme = "*:80"', "gateway.tls_certificate"), ('tls_certificate = "x.pem"', "gateway.acme")],
)
def test_a_setting_that_is_missing_for_acme_is_named(tmp_path: Path, gateway: str, key: str) -> None:
    # Without gateway.acme the settings are read all the same: this command is to bring the file that they lack.
    with pytest.raises(BadDocument) as caught:
        request(["a.example"], place(tmp_path, gateway), email=None, server=None)
    assert [fault.key for fault in caught.value.faults] == [key]


def test_the_owners_certificate_is_kept_and_renewals_leave_no_copies(tmp_path: Path) -> None:
    chain = tmp_path / "chain.pem"
    (tmp_path / "gateway.pem").write_text("the owner's")
    where = place(tmp_path, 'tls_certificate = "gateway.pem"')
    for _ in range(2):
        chain.write_text(Authority().issue("a.example"))
        install([chain], where)
    assert [path.read_text() for path in tmp_path.glob("*.kept-*")] == ["the owner's"]


def test_certbots_links_are_not_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificate, "CERTBOT", tmp_path)
    monkeypatch.setattr(certificate, "_gateway_owner", lambda _: (os.getuid(), os.getgid()))
    chain = tmp_path / "fullchain1.pem"
    chain.write_text(Authority().issue("a.example"))
    (tmp_path / "fullchain.pem").symlink_to(chain)
    with pytest.raises(Unsafe, match="is certbot's"):
        install([chain], place(tmp_path, 'tls_certificate = "fullchain.pem"'))
    assert (tmp_path / "fullchain.pem").is_symlink()


def test_another_programs_renewal_is_not_taken_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificate, "CERTBOT", tmp_path / "live")
    renewal = tmp_path / "renewal/a.example.conf"
    renewal.parent.mkdir()
    assert certificate._lineage("a.example") == "a.example"
    renewal.write_text("renew_hook = /opt/nodegate/bin/python -m nodegate certificate install --config x\n")
    assert certificate._lineage("a.example") == "a.example"
    renewal.write_text("renew_hook = systemctl reload nginx\n")
    assert certificate._lineage("a.example") == "a.example-nodegate"


def test_only_the_gateways_own_certificates_for_other_names_give_way(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    live = tmp_path / "etc/letsencrypt/live"
    monkeypatch.setattr(certificate, "CERTBOT", live)
    where = place(tmp_path, 'tls_certificate = "gateway.pem"')
    hook = f"renew_hook = python -m nodegate certificate install --config {where.config} --state x\n"
    live.with_name("renewal").mkdir(parents=True)
    for name, line in (("old.example", hook), ("new.example", hook), ("www.example", "")):
        (live / name).mkdir(parents=True)
        (live / name / "cert.pem").write_text(Authority().issue(name))
        (live.with_name("renewal") / f"{name}.conf").write_text(f"[renewalparams]\n{line}")
    install([live / "new.example/cert.pem"], where)
    assert certificate.lineages_without(["new.example"], where.config) == ["old.example"]
    renewals = ("old.example", "new.example", "www.example")
    assert [certificate.is_superseded(live / name, where) for name in renewals] == [True, False, False]

    (tmp_path / "etc/nginx.conf").write_text(f"ssl_certificate {live}/old.example/fullchain.pem;")
    certificate.retire("old.example")
    assert certificate.own_lineages(where.config) == ["new.example"]
    assert (live / "old.example/cert.pem").exists()


@pytest.mark.parametrize(
    ("path", "text", "is_used"),
    [
        ("etc/nginx.conf", "ssl_certificate {live}/old.example/fullchain.pem;", True),
        ("opt/mail/compose.yaml", "- {live}/old.example:/certs", True),
        ("etc/letsencrypt/renewal-hooks/deploy/mail", "case $RENEWED_DOMAINS in old.example) ;; esac", True),
        ("etc/mail/cert.pem", None, True),
        ("etc/nginx.conf", "ssl_certificate {live}/www.example/fullchain.pem;", False),
        ("etc/letsencrypt/renewal/old.example.conf", "cert = {live}/old.example/cert.pem", False),
    ],
)
def test_a_certificate_counts_as_used_if_a_file_a_hook_or_a_link_names_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, text: str | None, is_used: bool
) -> None:
    live = tmp_path / "etc/letsencrypt/live"
    monkeypatch.setattr(certificate, "CERTBOT", live)
    (live / "old.example").mkdir(parents=True)
    (live / "old.example/cert.pem").symlink_to(live.with_name("archive") / "old.example/cert1.pem")
    (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
    if text is None:
        (tmp_path / path).symlink_to(live / "old.example/cert.pem")
    else:
        (tmp_path / path).write_text(text.format(live=live))
    assert certificate._is_used("old.example") is is_used
