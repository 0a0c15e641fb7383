"""Environment variables in the files of other gateways."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.read import NodeList, read_list
from nodegate.nodes.records.node import document_of

SECRET = "Zq7xK2pV9mW4rT8yB3nL"
OTHER = "f3a9c1d07be54a62"
OWN = "http://192.0.2.1:8545"
HOST = "https://rpc.example.org"


def erpc(endpoint: str, **environ: str) -> NodeList:
    text = f"projects:\n- upstreams:\n  - endpoint: {OWN}\n  - id: b\n    endpoint: {endpoint}\n"
    return read_list(text, "erpc.yaml", environ=environ)


def proxyd(environ: dict[str, str], **backend: str) -> NodeList:
    text = "[backends.a]\n" + "".join(f"{name} = {json.dumps(value)}\n" for name, value in backend.items())
    return read_list(text, "proxyd.toml", environ=environ)


def shown(found: NodeList) -> str:
    """All that a command or a list can print."""
    nodes = [document_of(node.node()) | {"key": None} for node in found.nodes]
    return f"{nodes} {found.reasons()} {found.ignored} {list(map(str, found.notes))}"


@pytest.mark.parametrize(
    ("endpoint", "environ", "url", "key"),
    [
        ("${URL}", {"URL": "http://geth:8545\n"}, "http://geth:8545", None),
        ("$URL", {"URL": f"{HOST}/ext/bc/C/rpc"}, f"{HOST}/ext/bc/C/rpc", None),
        ("${URL}", {"URL": f"{HOST}/ext/bc/{SECRET}/rpc"}, f"{HOST}/ext/bc/{SECRET}/rpc", None),
        ("${URL}", {"URL": f"{HOST}/v2/{SECRET}"}, HOST + "/v2/{key}", SECRET),
        ("${URL}", {"URL": f"{HOST}/{SECRET}/{SECRET}"}, HOST + "/{key}/{key}", SECRET),
        ("${URL}", {"URL": f"{HOST}/main/correcthorsestable"}, HOST + "/main/{key}", "correcthorsestable"),
        ("${URL}", {"URL": f"{HOST}/?chain=base&dkey=abc"}, HOST + "?chain=base&dkey={key}", "abc"),
        ("${URL}", {"URL": f"{HOST}/keys?key=key"}, HOST + "/keys?key={key}", "key"),
        ("${URL}", {"URL": "https://me:horse@rpc.example.org"}, HOST, "me:horse"),
        ("https://me:${PASSWORD}@rpc.example.org", {"PASSWORD": "horse"}, HOST, "me:horse"),
        ("http://${HOST}:$PORT", {"HOST": "geth", "PORT": "8545"}, "http://geth:8545", None),
        ("https://${HOST}/v2/${ID}", {"HOST": "rpc.example.org"}, HOST + "/v2/{key}", "env:ID"),
        ("${BASE}${API_KEY}", {"BASE": f"{HOST}/v2/", "API_KEY": "abc"}, HOST + "/v2/{key}", "env:API_KEY"),
        (HOST + "/${CHAIN}/${API_KEY}", {"CHAIN": "base"}, HOST + "/base/{key}", "env:API_KEY"),
        (HOST + "/${CHAIN}/" + SECRET, {"CHAIN": "base"}, HOST + "/base/{key}", SECRET),
        (HOST + "/${REST}", {"REST": f"v2/{SECRET}"}, HOST + "/v2/{key}", SECRET),
    ],
)
def test_a_variable_may_hold_any_part_of_a_url(endpoint, environ, url, key):
    _, node = erpc(endpoint, **environ).nodes
    assert (node.url, node.key) == (url, key)


@pytest.mark.parametrize(
    ("endpoint", "environ", "reason"),
    [
        ("${URL}", {}, "the variable URL is not set"),
        ("${URL}", {"URL": ""}, "the variable URL is not set"),
        ("http://${HOST}:${PORT}", {}, "the variables HOST and PORT are not set"),
        ("alchemy://${API_KEY}", {}, "alchemy:// needs to be replaced"),
        ("${URL}", {"URL": f"drpc://{SECRET}"}, "drpc:// needs to be replaced"),
        ("${URL}", {"URL": SECRET}, "not complete http or https URLs"),
        ("${URL:-http://geth:8545}", {}, "not complete http or https URLs"),
        ("${URL}", {"URL": f"{HOST}:port/{SECRET}"}, "with URL, a URL or header is not valid"),
        ("https://${API_KEY}.example.org", {"API_KEY": "horse"}, "API_KEY seems to put a key into the host"),
        ("https://${API_KEY}.example.org/${API_KEY}", {}, "API_KEY seems to put a key into the host"),
        ("${URL}", {"URL": f"https://{SECRET}.example.org"}, "URL seems to put a key into the host"),
        ("${URL}", {"URL": f"{HOST}/{OTHER}/{SECRET}"}, "only one secret"),
        ("${URL}", {"URL": f"https://me:horse@rpc.example.org/{SECRET}"}, "only one secret"),
        ("${URL}", {"URL": f"{HOST}/{OTHER}/{SECRET}.json"}, "only one secret"),
        (HOST + "/${A_KEY}/${B_KEY}", {}, "only one secret"),
    ],
)
def test_an_upstream_that_cannot_be_used_is_named_with_the_reason(endpoint, environ, reason):
    found = erpc(endpoint, **environ)
    (left_out,) = found.left_out
    assert ([node.url for node in found.nodes], left_out.name) == ([OWN], "b in line 4")
    assert reason in left_out.reason
    assert not any(secret in shown(found) for secret in (SECRET, OTHER, "horse"))


@given(
    st.lists(
        st.sampled_from(
            ["/", "/v2/", "?key=", "&a=", "@", ":", "#", " ", ".", "[", "x", "${A}", SECRET, OTHER]
        ),
        max_size=6,
    ).map("".join),
    st.sampled_from(["/{}", "/v2/{}/", "?apikey={}", "/eth?a=b&token={}&", "/{}?b="]),
)
def test_a_key_in_a_variable_is_never_shown(tail, place):
    url = f"rpc.example.org{place.format(SECRET)}{tail}"
    try:
        found = proxyd({"URL": f"https://{url}", "WS": f"wss://{url}"}, rpc_url="$URL", ws_url="$WS")
    except BadDocument as error:
        text = str(error)
    else:
        text = shown(found)
    assert SECRET not in text


def test_a_file_without_any_usable_upstream_is_an_error():
    with pytest.raises(BadDocument, match="the variable URL is not set: a in line 1"):
        proxyd({}, rpc_url="$URL")
    with pytest.raises(BadDocument, match=r"`providers` need to be replaced .*: alchemy in line 3"):
        read_list("projects:\n- providers:\n  - {vendor: alchemy, settings: {apiKey: abc}}\n", "erpc.yaml")
    with pytest.raises(BadDocument, match="not complete http or https URLs: wss://"):
        read_list('[{"rpc": ["wss://rpc.example.org"]}]', "chains.json", kind="evm")
    assert read_list("[]", "nodes.json").nodes == ()


def test_a_key_that_only_the_gateway_reads_may_be_unset_here():
    found = erpc(HOST + "/${API_KEY}")
    assert found.nodes[1].key == "env:API_KEY"
    assert "API_KEY is not set here" in str(*found.notes)
    assert erpc(HOST + "/${API_KEY}", API_KEY=SECRET).notes == ()


def test_a_websocket_url_shares_the_key_or_is_left_out():
    environ = {"URL": f"{HOST}/{SECRET}", "API_KEY": SECRET, "WS": f"wss://ws.example.org/{SECRET}"}
    for url in ("$URL", HOST + "/${API_KEY}"):
        (node,) = proxyd(environ, rpc_url=url, ws_url="$WS").nodes
        assert node.options == {"websocket_url": "wss://ws.example.org/{key}"}
    for value in ("", f"wss://ws.example.org/{OTHER}", "wss://ws.example.org/correcthorsestable"):
        found = proxyd(environ | {"WS": value}, rpc_url="$URL", ws_url="$WS")
        assert (found.nodes[0].options, found.unusable) == ({}, ("the WebSocket URL in line 1",))


@pytest.mark.parametrize(
    ("password", "expected"), [("$PASSWORD", "p@ss/word"), ("pa$word", "pa$word"), (r"\$word", "$word")]
)
def test_proxyd_takes_a_password_from_a_variable_only_as_a_whole(password, expected):
    environ = {"URL": OWN, "PASSWORD": "p@ss/word"}
    (node,) = proxyd(environ, rpc_url="$URL", username="me", password=password).nodes
    assert (node.url, node.key, node.headers) == (OWN, f"me:{expected}", {"Authorization": "Basic {key}"})


@pytest.mark.parametrize(("password", "expected"), [("${PASSWORD}", SECRET), ("$word", "$word")])
def test_dshackles_login_may_repeat_its_user_name_in_the_path(password, expected):
    rpc = {"url": HOST + "/v3/${USER}", "basic-auth": {"username": "${USER}", "password": password}}
    text = json.dumps({"upstreams": [{"connection": {"ethereum": {"rpc": rpc}}}]})
    (node,) = read_list(text, "dshackle.json", environ={"USER": OTHER, "PASSWORD": SECRET}).nodes
    assert (node.url, node.key) == (f"{HOST}/v3/{OTHER}", f"{OTHER}:{expected}")


def test_erpcs_variables_may_stand_in_any_field_and_between_braces():
    text = """\
projects:
- upstreams:
  - {id: ${NAME}, endpoint: ${A}, evm: {chainId: ${CHAIN}}, jsonRpc: {headers: {X-Api-Key: ${API_KEY}}}}
  - {id: ${API_KEY}, endpoint: ${B}, evm: {chainId: 10}}
"""
    environ = {"NAME": "a", "A": OWN, "B": HOST, "CHAIN": "1", "API_KEY": SECRET}
    assert [(node.node_id, node.pool, node.key) for node in read_list(text, "-", environ=environ).nodes] == [
        ("a", "chain-1", "env:API_KEY"),
        ("rpc.example.org-443", "chain-10", None),
    ]


def test_a_template_is_recognised():
    with pytest.raises(BadDocument, match="template, so render it first"):
        read_list(
            'projects:\n- upstreams:\n  {{ if getenv "A" }}\n  - endpoint: a\n  {{ end }}\n', "erpc.yaml"
        )


def test_unnamed_upstreams_of_one_host_are_numbered_by_their_position():
    text = "projects:\n- upstreams:\n  - endpoint: $A\n  - endpoint: $B\n  - endpoint: $C\n"
    found = read_list(text, "erpc.yaml", environ={"A": f"{HOST}/eth", "C": f"{HOST}/base"})
    assert [node.node_id for node in found.nodes] == ["rpc.example.org-443-1", "rpc.example.org-443-3"]


def test_an_upstream_keeps_its_id_when_a_variable_adds_another_of_its_host():
    text = f"projects:\n- upstreams:\n  - endpoint: {HOST}/eth\n  - endpoint: $B\n"
    for environ, more in (({}, []), ({"B": f"{HOST}/base"}, ["rpc.example.org-443-2"])):
        found = read_list(text, "erpc.yaml", environ=environ)
        assert [node.node_id for node in found.nodes] == ["rpc.example.org-443", *more]
