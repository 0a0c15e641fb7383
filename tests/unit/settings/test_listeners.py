"""Errors in the settings of listeners, certificates and proxies."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.settings.load import load_settings
from support.certificates import Authority

CERTIFICATE = 'tls_certificate = "a.crt"\ntls_key = "a.key"\n'


@pytest.fixture
def file(tmp_path: Path) -> Path:
    for name in "ab":
        chain, begin, key = Authority().issue(f"{name}.example").partition("-----BEGIN PRIVATE")
        (tmp_path / f"{name}.crt").write_text(chain)
        (tmp_path / f"{name}.key").write_text(begin + key)
    return tmp_path / "nodegate.toml"


@pytest.mark.parametrize(
    ("text", "line", "key", "message"),
    [
        ('tls_listen = ["*:443"]', 2, "tls_listen", "set gateway.tls_certificate"),
        ('tls_key = "a.key"', 2, "tls_key", "set gateway.tls_certificate"),
        (f'{CERTIFICATE}tls_listen = ["*:14267"]', 4, "tls_listen[0]", "plain HTTP"),
        (f'{CERTIFICATE}tls_listen = ["*:443"]\nacme = "*:443"', 5, "acme", "gateway.tls_listen"),
        ('tls_certificate = "a.crt"\ntls_key = "b.key"', 3, "tls_key", "does not belong"),
        ('tls_certificate = "a.crt"\ntls_key = "c.key"', 3, "tls_key", "No such file"),
        ('tls_certificate = "b.key"\ntls_key = "a.key"', 2, "tls_certificate", "no certificate"),
        (f'{CERTIFICATE}[[gateway.certificates]]\ncertificate = "b.crt"', 5, "certificates[0].certificate", "no private key"),
        ('client_header = "X-Real-IP"', 2, "client_header", "set gateway.trusted_proxies"),
        ('client_header = "Forwarded"\ntrusted_proxies = ["::1"]', 2, "client_header", "bare addresses"),
        ('proxy_protocol = ["10.0.0.1/8"]', 2, "proxy_protocol[0]", "is not a network"),
    ],
)  # fmt: skip
def test_an_error_names_its_line_and_key(file: Path, text: str, line: int, key: str, message: str) -> None:
    file.write_text(f"[gateway]\n{text}\n")
    with pytest.raises(BadDocument) as raised:
        load_settings(file, {})
    (fault,) = raised.value.faults
    assert (fault.line, fault.key) == (line, f"gateway.{key}")
    assert message in fault.message


def test_acme_may_share_the_plain_listener(file: Path) -> None:
    file.write_text(f'[gateway]\n{CERTIFICATE}listen = ["*:80"]\ntls_listen = ["*:443"]\nacme = "*:80"\n')
    gateway = load_settings(file, {}).gateway
    assert (gateway.listen_addresses, gateway.https_addresses) == (("*:80", "*:443"), ("*:443",))
