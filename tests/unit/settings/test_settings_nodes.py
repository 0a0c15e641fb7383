"""A provider's key is extracted from user input, and no message reveals it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from nodegate.base.text.redaction import looks_secret, without_secrets
from nodegate.errors import BadDocument
from nodegate.settings.load import load_settings
from nodegate.settings.nodes import NodeSettings, extract_key, provider_value

DRAWN = "0123456789abcdef0123456789abcdef"
PLACE = {"url": "https://eth.example.org/v3/{key}", "key": "env:EXAMPLE_KEY"}


def a_node(**fields: Any) -> NodeSettings:
    return NodeSettings.model_validate({"kind": "evm", **fields})


@given(
    st.one_of(
        st.binary(min_size=11, max_size=32).map(bytes.hex).filter(lambda word: not word.isdigit()),
        st.uuids().map(str),
    )
)
def test_a_key_in_a_url_stands_apart(key: str) -> None:
    if key.isalpha():
        return
    node = a_node(url=f"https://eth.example.org/v3/{key}/")
    assert (node.url, node.key) == ("https://eth.example.org/v3/{key}/", key)
    assert key not in repr(node)
    assert key not in without_secrets(f"evm=https://eth.example.org/v3/{key}: no node")


@pytest.mark.parametrize(
    "path",
    [
        "", "/v1/chain/evm", "/api/core/v2", "/my-long-service-name-2024-v1", "/ethereum-sepolia-archive",
        "/v1/chains/rms1prwgvvw472spqusqeufvlmp8xdpyxtrnmvt26jnuk6sxdcq2hk8scku26h7/evm",
    ],
)  # fmt: skip
def test_ordinary_paths_have_no_key(path: str) -> None:
    assert a_node(url=f"https://node.example.org{path}").key is None


def test_a_user_name_and_its_password_become_a_header() -> None:
    node = a_node(url="https://me%40home:pa%3Ass@eth.example.org:8545/rpc")
    assert (node.url, node.key) == ("https://eth.example.org:8545/rpc", "me@home:pa:ss")
    assert node.headers == {"Authorization": "Basic {key}"}


def test_a_password_may_stand_beside_the_name_of_an_account_in_the_path() -> None:
    node = a_node(url=f"https://:hunter2@eth.example.org/v3/{DRAWN}")
    assert (node.url, node.key) == (f"https://eth.example.org/v3/{DRAWN}", ":hunter2")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"url": "https://eth.example.org/{key}"}, "{key} stands for a key: say where it is"),
        ({**PLACE, "url": "https://eth.example.org"}, "is used nowhere"),
        ({**PLACE, "key": "file:keys/example"}, "use an absolute path"),
        ({**PLACE, "key": "env:a-b"}, "the name of an environment variable"),
        ({**PLACE, "key": " \n"}, "write where the key is"),
        (
            {"url": "https://h", "headers": {"X-Token": "hunter2"}},
            "write {key} in place of the secret in X-Token",
        ),
        ({"url": "https://h", "headers": {"Host": "x"}}, "'Host' is not a header"),
        ({"url": "https://h", "headers": {"X-Chain": "a  b"}}, "must be plain text"),
        ({"url": "https://h/x?dkey=hunter2&a=|"}, "has a character that must be percent-encoded"),
        ({"url": "https://h/x?dkey=hunter2&token=hunter2"}, "is not the only secret"),
        (
            {"url": f"https://h/{DRAWN}/rpc", "headers": {"X-Token": "{key}"}, "key": "env:KEY"},
            "is not the only secret",
        ),
    ],
)
def test_validation_errors_do_not_reveal_the_secret(fields: Mapping[str, Any], message: str) -> None:
    with pytest.raises(ValidationError) as raised:
        a_node(**fields)
    text = "; ".join(each["msg"] for each in raised.value.errors())
    assert message in text
    assert "hunter2" not in text
    assert DRAWN not in text


def test_a_key_file_is_named_as_all_files_of_nodegate_toml_are(tmp_path: Path) -> None:
    file = tmp_path / "nodegate.toml"
    file.write_text('[[nodes]]\nkind = "evm"\nurl = "https://eth.example.org/{key}"\nkey = "file:keys/eth"\n')
    (node,) = load_settings(file, {}).nodes
    assert node.key == f"file:{tmp_path}/keys/eth"
    file.write_text('[[nodes]]\nkind = "evm"\nurl = "https://eth.example.org/{key}"\n')
    with pytest.raises(BadDocument, match="stands for a key: say where it is"):
        load_settings(file, {})


def test_an_invalid_url_is_left_unchanged() -> None:
    for fields in ({"url": 7}, {"url": "http://["}, {"url": "x", "headers": 1}, {}, None):
        assert extract_key(fields) == fields
    assert not looks_secret("")


def test_provider_limits_can_be_given_as_strings() -> None:
    assert provider_value("requests_per_day", "500") == 500
    assert provider_value("requests_per_day", 500) == 500
    assert provider_value("requests_per_day", "many") == "many"
    assert provider_value("currency", "500") == "500"
    assert provider_value("methods", "eth_*, net_version") == ["eth_*", "net_version"]
