"""Lists of nodes as people and other tools have them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import BadDocument, Fault
from nodegate.model import Provider
from nodegate.nodes.records.lists.read import FORMS, NodeList, form_of, read_list

A = "http://192.0.2.1:14265"
B = "https://node.example.org"
TWO = [{"url": A, "kind": "iri"}, {"url": B, "kind": "iri"}]


def said(found: NodeList) -> list[dict[str, Any]]:
    return [node.model_dump(mode="json", exclude_unset=True) for node in found.nodes]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("urls.txt", f"# ours\n{A}\n\n{B}  # the new one\n"),
        ("-", f"iri {A}\niri\t{B}\n"),
        ("-", f'"{A}",\n"{B}",\n'),
        ("nodes.json", json.dumps({"nodes": TWO})),
        ("-", json.dumps(TWO)),
        ("-", json.dumps([A, B])),
        ("LIST.JSON", json.dumps({"version": 1, "data": [{"node": A}, {"node": B}]})),
        ("-", f"nodes:\n  - url: {A}\n  - url: {B}\n"),
        ("nodes.yml", f"- {A}\n- {B}\n"),
        ("nodes.yaml", f"base: &base\n  kind: iri\nnodes:\n  - <<: *base\n    url: {A}\n  - {{<<: *base, url: '{B}'}}\n"),
        ("nodes.csv", f"kind,url\niri,{A}\niri,{B}\n"),
        ("-", f"Our nodes;\n;\nURL ; Kind\n\"{A}\";IRI\n;\n{B};iri\n"),
        ("nodes.csv", f"sep=\t\nNode URL\ttype\n{A}\tiri\n{B}\tiri\n"),
        ("nodes.csv", f"{A}\n{B}\n"),
        ("nodes.toml", f'[[nodes]]\nurl = "{A}"\nkind = "iri"\n[[nodes]]\nurl = "{B}"\n'),
    ],
)  # fmt: skip
def test_the_same_two_nodes_in_many_forms(name: str, text: str) -> None:
    found = read_list(text, name, kind="iri")
    assert [(node.url, node.kind) for node in found.nodes] == [(A, "iri"), (B, "iri")]


@pytest.mark.parametrize(
    ("entry", "fields", "left"),
    [
        ({"host": "192.0.2.1", "port": 14265}, {"url": A}, ()),
        ({"IP Address": "2001:db8::1", "Port": "443"}, {"url": "https://[2001:db8::1]:443"}, ()),
        ({"address": "192.0.2.1", "port": "14265", "tls": True}, {"url": "https://192.0.2.1:14265"}, ()),
        ({"address": "192.0.2.1:14265"}, {"url": A}, ()),
        ({"address": "192.0.2.1", "port": "14265.0"}, {"url": A}, ()),
        ({"url": A, "address": "192.0.2.1"}, {"url": A, "address": "192.0.2.1"}, ()),
        ({"url": A, "name": "eu-1", "country": "DE", "note": ""}, {"url": A, "id": "eu-1"}, ("country",)),
        ({"url": A, "name": "Zürich 1", "type": "full"}, {"url": A}, ("name", "type")),
        ({"url": A, "Type": "EVM", "weight": "50", "tls_verify": "no"}, {"url": A, "kind": "evm", "weight": 50, "tls_verify": False}, ()),
        ({"url": A, "id": 7, "Max. Conns": 5}, {"url": A, "id": "7", "maxconn": 5}, ()),
        ({"url": A, "disabled": True}, {"url": A, "intent": "drain"}, ()),
        ({"url": A, "disabled": False}, {"url": A}, ()),
        ({"url": A, "weight": None, "pool": " eth "}, {"url": A, "pool": "eth"}, ()),
        ({"url": A, "address": "192.0.2.9", "reasons": [], "pinned_address": None}, {"url": A}, ("reasons",)),
        ({"url": A, "address": "192.0.2.9", "reasons": [], "pinned_address": "192.0.2.1"}, {"url": A, "address": "192.0.2.1"}, ("reasons",)),
    ],
)  # fmt: skip
def test_fields_go_by_the_names_that_others_give_them(
    entry: dict[str, object], fields: dict[str, object], left: tuple[str, ...]
) -> None:
    found = read_list(json.dumps([entry]), "-", kind="iri")
    assert said(found) == [{"kind": "iri", **fields}]
    assert found.ignored == left


def test_a_chains_record_has_a_node_for_each_address_of_http() -> None:
    rpc = [{"url": A, "tracking": "none"}, B, "wss://node.example.org", "https://node.example.org/${KEY}"]
    found = read_list(json.dumps({"name": "Goerli", "rpc": rpc}), "-", kind="evm")
    assert said(found) == [{"kind": "evm", "url": A}, {"kind": "evm", "url": B}]
    assert found.ignored == ("name of the chain", "tracking")
    assert found.unusable == ("wss://node.example.org", "https://node.example.org/${KEY}")


@pytest.mark.parametrize("place", ["2001:db8::1:14265", "[2001:db8::1]:14265", "ipv6@2001:db8::1:14265"])
def test_a_server_of_haproxy_needs_no_brackets(place: str) -> None:
    (node,) = read_list(f"server a {place} check", "-", kind="iri").nodes
    assert node.url == "http://[2001:db8::1]:14265"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (f'["{A}", // ours\n]', "f.json:1: not valid JSON: JSON has no comments"),
        (f'["{A}",\n]', "f.json:[12]: not valid JSON: there is a comma after the last element"),
    ],
)
def test_json_errors_that_editors_tolerate_are_named(text: str, words: str) -> None:
    with pytest.raises(BadDocument, match=words):
        read_list(text, "f.json", kind="iri")


def test_servers_of_haproxy() -> None:
    text = f"""
global
  # it's a comment
  log 127.0.0.1:514 local0
defaults
  default-server inter 2s
backend api
  server a 192.0.2.1:14265 check weight 10 maxconn 4
  server b 192.0.2.2:14265 check disabled backup
backend safe
  default-server ssl verify none
  server "c" {B.removeprefix("https://")}:14267
peers others
  server d 192.0.2.9:10000
"""
    found = read_list(text, "haproxy.cfg", kind="iri", blocks=["api", "safe"])
    assert said(found) == [
        {"id": "a", "url": A, "kind": "iri", "weight": 10, "maxconn": 4},
        {
            "id": "b",
            "url": "http://192.0.2.2:14265",
            "kind": "iri",
            "weight": 1,
            "intent": "drain",
            "tier": 2,
        },
        {"id": "c", "url": f"{B}:14267", "kind": "iri", "weight": 1, "tls_verify": False},
    ]
    assert found.ignored == ("inter", "check")


def test_an_upstream_of_nginx() -> None:
    text = """
http {
  upstream nodes { server 192.0.2.1:14265 weight=5 max_conns=9 max_fails=3; server 192.0.2.2:14265 down backup; }
  # server 192.0.2.3:14265;
  server { listen 80; server_name x; }
}
"""
    found = read_list(text, "nginx.conf", kind="iri")
    assert said(found) == [
        {"url": A, "kind": "iri", "weight": 5, "maxconn": 9},
        {"url": "http://192.0.2.2:14265", "kind": "iri", "weight": 1, "intent": "drain", "tier": 2},
    ]
    assert found.ignored == ("max_fails",)


@pytest.mark.parametrize(("first", "weights"), [("", [100, 100]), (" weight=3", [3, 1])])
def test_imported_servers_keep_their_share_of_the_requests(first: str, weights: list[int]) -> None:
    found = read_list(f"server 192.0.2.1:14265{first}; server 192.0.2.2:14265;", "nginx.conf", kind="iri")
    assert [node.node().weight for node in found.nodes] == weights


@pytest.mark.parametrize(
    ("name", "text", "words"),
    [
        ("n.csv", "url,kind\nhttp://h:1,iri\nhttp://h:2,nem\n", "n.csv:3: nodes[1].kind: 'nem' is not a kind of node"),
        ("n.csv", 'url,weight\n"http://h:1",1\nhttp://h:2,heavy\n', 'n.csv:3: nodes[1].weight: should be an integer, not "heavy"'),
        ("n.csv", "url,kind\nhttp://h:1,iri,7\n", "n.csv:2: 3 values, and the header in line 1 names 2"),
        ("n.csv", "a,b\nhttp://h:1,iri\n", "n.csv:1: there is no header"),
        ("n.csv", 'url,kind\n"http://h:1,iri\n', "n.csv:2: not a table"),
        ("n.yaml", "nodes:\n  - url: http://h:1\n    url: http://h:2\n", "n.yaml:3: not valid YAML: the key 'url' appears twice"),
        ("n.yaml", "nodes:\n\t- x\n", "n.yaml:2: not valid YAML"),
        ("n.yaml", "nodes:\n  - url: http://h:1\n  - url: ftp://h\n", "n.yaml:3: nodes[1].url: 'ftp://h' is not a URL"),
        ("n.json", '[\n"http://h:1",\n"h"]', "n.json:3: nodes[1].url: 'h' is not a URL"),
        ("x.cfg", "backend x\n  server a 192.0.2.1\n", "x.cfg:2: nodes[0].url: '192.0.2.1' is not a URL"),
        ("x.cfg", "  server a 192.0.2.1:1 'x\n", "x.cfg:1: not a valid HAProxy line"),
        ("x", "192.0.2.1\n", "x:1: write KIND URL"),
    ],
)  # fmt: skip
def test_a_fault_names_line_and_value(name: str, text: str, words: str) -> None:
    with pytest.raises(BadDocument) as caught:
        read_list(text, name, kind="iri")
    assert words in str(caught.value)


def test_a_list_without_kinds_is_one_fault_that_says_how_to_name_it() -> None:
    with pytest.raises(BadDocument) as caught:
        read_list(f"{A}\n{B}\n", "urls")
    assert [fault.line for fault in caught.value.faults] == [1]
    assert "--kind iri" in str(caught.value)


@given(
    text=st.text(max_size=60) | st.text("-:\n{}[]\"', \thurl;|nodes#&*a1.server", max_size=60),
    form=st.sampled_from([None, *FORMS]),
)
@settings(max_examples=400)
def test_any_text_is_a_list_or_a_bad_document(text: str, form: Any) -> None:
    found: Sequence[Fault] = ()
    try:
        read_list(text, "f", form=form, kind="iri")
    except BadDocument as error:
        found = error.faults or [Fault(file="", line=None, key="", message="a bad document without a fault")]
    assert all(fault.file == "f" for fault in found)


def test_an_alias_that_would_fill_the_memory_costs_nothing() -> None:
    lines = [
        "a: &a [x, x]",
        *(f"{chr(98 + n)}: &{chr(98 + n)} [*{chr(97 + n)}, *{chr(97 + n)}]" for n in range(24)),
    ]
    for node in ("{url: *y}", "{ssl: *y}", "*y"):
        with pytest.raises(BadDocument, match="its aliases expand to too many values"):
            read_list("\n".join([*lines, f"nodes: [{node}]"]), "x.yaml", kind="iri")


@pytest.mark.parametrize(
    ("text", "form"),
    [("[[nodes]]\n", "toml"), ("[]", "json"), ("nodes:\n", "yaml"), ("url;kind\n", "csv"), ("server a b:1\n", "servers"), ("", "plain")],
)  # fmt: skip
def test_the_format_is_detected_from_the_content(text: str, form: str) -> None:
    assert form_of(text, "list.txt") == form


def test_provider_limits_can_be_columns_and_ambiguous_columns_are_ignored() -> None:
    table = "url,kind,Requests per day,methods,price,provider\nhttp://192.0.2.1:8545,evm,5000,eth_* net_version,free,Infura\n"
    found = read_list(table, "x.csv")
    assert found.nodes[0].node().provider == Provider(requests_per_day=5000, methods=("eth_*", "net_version"))
    assert found.ignored == ("price", "provider")
