"""How the API of a cluster is reached."""

from __future__ import annotations

import ssl
from base64 import b64encode
from pathlib import Path

import pytest
import yaml

from nodegate.common.errors import Unavailable
from nodegate.nodes import kubernetes as api
from support.certificates import Authority


def test_a_pod_trusts_authorities_that_python_3_13_finds_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def strict(**options: str | None) -> ssl.SSLContext:
        context = usual(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    usual = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", strict)
    monkeypatch.setattr(api, "SERVICE_ACCOUNT_DIR", tmp_path)
    (tmp_path / "ca.crt").write_text(Authority().pem)
    found = api.find_access("", "", {"KUBERNETES_SERVICE_HOST": "fd00::1"})
    assert found.server == "https://[fd00::1]:443"
    assert isinstance(found.tls, ssl.SSLContext)
    assert not found.tls.verify_flags & ssl.VERIFY_X509_STRICT


def kubeconfig(folder: Path, user: dict[str, object], **cluster: object) -> str:
    """A file with two contexts; `second` has that user and cluster."""
    first = {"name": "first", "context": {"cluster": "first", "user": "first"}}
    second = {"name": "second", "context": {"cluster": "second", "user": "second"}}
    document = {
        "current-context": "first", "contexts": [first, second],
        "clusters": [
            {"name": "first", "cluster": {"server": "https://192.0.2.1/"}},
            {"name": "second", "cluster": {"server": "https://192.0.2.2", **cluster}},
        ],
        "users": [{"name": "first", "user": {"token": "one"}}, {"name": "second", "user": user}],
    }  # fmt: skip
    (folder / "config").write_text(yaml.safe_dump(document))
    return str(folder / "config")


def test_a_kubeconfig_is_read_by_its_context_with_a_token_that_is_renewed(tmp_path: Path) -> None:
    file = kubeconfig(tmp_path, {"tokenFile": "token"})
    first = api.find_access("", "", {"KUBECONFIG": file})
    assert (first.server, first.headers()) == ("https://192.0.2.1", {"Authorization": "Bearer one"})
    second = api.find_access(file, "second", {"KUBERNETES_SERVICE_HOST": "192.0.2.9"})
    with pytest.raises(Unavailable, match="token: No such file"):
        second.headers()
    for token in ("old", "new"):
        (tmp_path / "token").write_text(f"{token}\n")
        assert second.headers() == {"Authorization": f"Bearer {token}"}


def test_certificates_may_stand_in_the_kubeconfig_or_beside_it(tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    pem = authority.issue("gateway").encode()
    key = pem[pem.index(b"-----BEGIN PRIVATE") :]
    inside = {"client-certificate-data": b64encode(pem).decode(), "client-key-data": b64encode(key).decode()}
    (tmp_path / "own.pem").write_bytes(pem)
    for user in (inside, {"client-certificate": "own.pem", "client-key": "own.pem"}):
        file = kubeconfig(tmp_path, dict(user), **{"certificate-authority": "ca.pem"})
        tls = api.find_access(file, "second", {}).tls
        assert isinstance(tls, ssl.SSLContext)
        assert len(tls.get_ca_certs()) == 1


@pytest.mark.parametrize(
    ("context", "user", "words"),
    [
        ("third", {}, "is not a valid kubeconfig: .*it has no context 'third'"),
        ("second", {"exec": {"command": "aws"}}, "context 'second' gets its token from another program"),
        ("second", {"client-certificate": "x.pem", "client-key": "x.pem"}, "No such file"),
        ("second", {"client-certificate-data": "AA=="}, "is not a valid kubeconfig"),
    ],
)
def test_a_kubeconfig_that_cannot_be_used_is_explained(
    tmp_path: Path, context: str, user: dict[str, object], words: str
) -> None:
    with pytest.raises(Unavailable, match=words):
        api.find_access(kubeconfig(tmp_path, user), context, {})
