from __future__ import annotations

import ssl
from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.haproxy.runtime.certificate import read_certificate, system_ca_bundle
from support.certificates import Authority


def test_a_certificate_with_its_key_is_read(tmp_path: Path) -> None:
    file = tmp_path / "x.pem"
    pem = Authority().issue("a.example")
    file.write_text(pem)
    assert read_certificate(file) == pem


def test_a_certificate_that_haproxy_could_not_use_is_an_error_of_the_setting(tmp_path: Path) -> None:
    one = Authority().issue("a.example")
    two = Authority().issue("a.example")
    key = one.index("-----BEGIN PRIVATE KEY-----")
    bad = {
        "no key": one[:key],
        "no certificate": one[key:],
        "another's key": one[:key] + two[two.index("-----BEGIN PRIVATE KEY-----") :],
        "text": "nonsense",
        "empty": "",
    }
    for name, text in bad.items():
        file = tmp_path / f"{name}.pem"
        file.write_text(text, encoding="utf-8")
        with pytest.raises(BadDocument) as caught:
            read_certificate(file)
        (fault,) = caught.value.faults
        assert (fault.file, fault.key) == (str(file), "gateway.tls_certificate"), name
    with pytest.raises(BadDocument, match="No such file"):
        read_certificate(tmp_path / "missing.pem")


def test_the_system_ca_bundle_is_a_loadable_file() -> None:
    found = system_ca_bundle()
    if found is None:
        assert not ssl.get_default_verify_paths().cafile
    else:
        ssl.create_default_context(cafile=str(found))
