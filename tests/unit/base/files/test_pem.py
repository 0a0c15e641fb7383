"""Certificates as people keep them."""

from __future__ import annotations

import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from nodegate.base.files.pem import check_plain, client_context, read_chain, read_pem
from nodegate.base.files.text import UnusableFile
from support.certificates import Authority
from support.cluster.consulcerts import certificates

AUTHORITY = Authority()
CHAIN = AUTHORITY.issue("a.example")

FORMS = {
    "a byte-order mark": CHAIN.encode("utf-8-sig"),
    "UTF-16 of Windows": CHAIN.replace("\n", "\r\n").encode("utf-16"),
    "comments in another code page": b"Subject: CN=Z\xfcrich\n" + CHAIN.encode() + b"\n# fin\xe9\n",
    "blanks": CHAIN.replace("\n", "  \n\n  ").encode(),
    "no last line end": CHAIN.rstrip("\n").encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_certificate_with_its_key_is_good_whatever_stands_around_it(tmp_path: Path, form: str) -> None:
    path = tmp_path / "x.pem"
    path.write_bytes(FORMS[form])
    assert read_chain(path) == CHAIN


def test_a_certificate_may_follow_its_cas_in_the_file(tmp_path: Path) -> None:
    path = tmp_path / "x.pem"
    path.write_text(AUTHORITY.pem + CHAIN)
    certificate, key = CHAIN.split("-----BEGIN PRIVATE")
    assert read_chain(path) == f"{certificate}{AUTHORITY.pem}-----BEGIN PRIVATE{key}"
    path.write_text(AUTHORITY.pem + "-----BEGIN PRIVATE" + key)
    with pytest.raises(UnusableFile, match="does not belong to its first certificate"):
        read_chain(path)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_all_cas_in_a_file_are_trusted(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "ca.pem"
    path.write_text(AUTHORITY.pem + Authority().pem, encoding)
    assert len(client_context(path).get_ca_certs()) == 2


def test_a_file_that_haproxy_reads_itself_must_be_plain(tmp_path: Path) -> None:
    path = tmp_path / "ca.pem"
    path.write_text("# ours\n" + AUTHORITY.pem, "utf-8")
    check_plain(path)
    path.write_text(AUTHORITY.pem + AUTHORITY.pem, "utf-8-sig")
    with pytest.raises(UnusableFile, match="without a byte-order mark"):
        check_plain(path)


def test_a_keystore_of_another_kind_has_no_pem(tmp_path: Path) -> None:
    path = tmp_path / "x.pfx"
    path.write_bytes(b"\x30\x82\x00\x01")
    assert read_pem(path) == ""
    with pytest.raises(UnusableFile, match="no certificate in it"):
        read_chain(path)
    with pytest.raises(UnusableFile, match=r"no usable certificate in it \(Empty certificate data\)"):
        client_context(path)


def test_old_ca_certificates_are_accepted(tmp_path: Path) -> None:
    """Python 3.13 alone refuses certificates without an Authority Key Identifier."""
    made = certificates(tmp_path)  # has none
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(made.certificate, made.key)
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    ends = (
        client_context(made.ca).wrap_bio(to_client, to_server, server_hostname="localhost"),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert ends[0].getpeercert()
