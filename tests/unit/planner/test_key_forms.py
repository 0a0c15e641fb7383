"""The strings that reveal a node's key."""

from __future__ import annotations

import json
from urllib.parse import quote, unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.protocol.wire import map_lines
from nodegate.model import Node, Secret
from nodegate.model.runtime_maps import MAX_ENTRY_BYTES, mask_entries
from nodegate.planner.upstream import key_forms, upstream_of, without_key


def keyed(key: str, path: str = "/v3/{key}", **headers: str) -> Node:
    return Node(
        id="n", url=f"https://h{path}", kind="evm", key="env:A", secret=Secret(value=key), headers=headers
    )


def test_a_node_without_a_key_has_nothing_to_mask() -> None:
    assert mask_entries("n", key_forms(Node(id="n", url="https://h/rpc", kind="evm"))) == {}


@given(
    st.text(st.characters(min_codepoint=33, max_codepoint=0x17F, exclude_categories=["C", "Z"]), min_size=16)
)
def test_a_key_is_found_as_it_was_sent_and_as_urls_and_json_have_it(key: str) -> None:
    node = keyed(key)
    for text in (key, upstream_of(node).key):
        assert {text, quote(text, safe=""), json.dumps(text)[1:-1]} <= set(key_forms(node))
    (line,) = map_lines(mask_entries("n", key_forms(node)))
    assert key in map(unquote, line.partition(" ")[2].split(","))


@pytest.mark.parametrize("key", ["deadbeef", "00000000", "main"])
def test_a_key_that_may_occur_in_data_counts_only_in_its_context(key: str) -> None:
    forms = key_forms(keyed(key, Authorization="Bearer {key}"))
    assert {f"/v3/{key}", f"Bearer {key}"} <= set(forms)
    assert key not in forms


def test_basic_credentials_are_found_in_their_parts_but_an_ordinary_user_name_stays() -> None:
    node = keyed("ethereum:correct horse", "", Authorization="Basic {key}")
    text = f"ethereum {upstream_of(node).headers['Authorization']} correct+horse"
    assert without_key(text, node) == "ethereum Basic {key} {key}"


def test_a_hexadecimal_key_is_found_in_either_case() -> None:
    assert key_forms(keyed("0123456789abcdef")) == ("0123456789abcdef", "0123456789ABCDEF")


def test_the_plain_form_of_a_very_long_key_fits_into_the_map() -> None:
    key = "aB3/x+" * 400
    (value,) = mask_entries("n", key_forms(keyed(key))).values()
    assert len(value) <= MAX_ENTRY_BYTES
    assert quote(key) in value.split(",")
