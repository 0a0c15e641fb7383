"""Lists with several groups of nodes."""

from __future__ import annotations

import pytest

from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.read import read_list

NGINX = """http {
    log_format json '{"upstream":"$upstream_addr"; server x;}';  # it's } no server 192.0.2.9:1;
    upstream mainnet { server 192.0.2.1:8545; server "192.0.2.2:8545"; }
    upstream sepolia
    {
        server 192.0.2.1:9545
            max_fails=3;
    }
    upstream mainnet_ws { server 192.0.2.2:8546; server 192.0.2.1:8546; }
    upstream php { server unix:/run/php.sock; }
    server { add_header server edge; location / { proxy_pass http://mainnet; } }
}
"""
HAPROXY = """# a server that is down; see the wiki
resolvers dns
    nameserver one 192.0.2.53:53
listen stats
    bind :8404
peers both
    server other 192.0.2.9:10000
listen mainnet
    http-response set-header Strict-Transport-Security "max-age=1; preload"
    server s1 192.0.2.1:8545 check
backend sepolia
    server s1 192.0.2.1:9545 check
    server-template more 3 nodes.example.org:8545
backend ws-mainnet
    server s1 192.0.2.1:8546
"""
PROXYD = """[backends.a]
rpc_url = "http://192.0.2.1:8545"
[backends.b]
rpc_url = "http://192.0.2.1:9545"
[backend_groups.mainnet]
backends = ["a"]
[backend_groups.sepolia]
backends = ["b"]
"""
ERPC = """projects:
  - id: mainnet
    upstreams: [{endpoint: "http://192.0.2.1:8545"}]
  - id: sepolia
    upstreams: [{endpoint: "http://192.0.2.1:9545"}]
"""
TABLE = "url,Network\nhttp://192.0.2.1:8545,mainnet\nhttp://192.0.2.1:9545,Sepolia\n"


def urls(text: str, *blocks: str) -> dict[str, object]:
    """The nodes' URLs, each with its WebSocket URL."""
    nodes = (each.node() for each in read_list(text, "f", kind="evm", blocks=blocks).nodes)
    return {node.url: node.options.get("websocket_url") for node in nodes}


@pytest.mark.parametrize("text", [NGINX, NGINX.replace("\n", "\r\n"), HAPROXY, PROXYD, ERPC, TABLE])
def test_several_blocks_are_named_and_one_can_be_chosen(text: str) -> None:
    with pytest.raises(
        BadDocument, match=r"mainnet \(line \d+\), sepolia \(line \d+\)(, php .*)?\. .*--block"
    ):
        urls(text)
    assert urls(text, "sepolia") == {"http://192.0.2.1:9545": None}
    assert {"http://192.0.2.1:8545", "http://192.0.2.1:9545"} <= urls(text, "mainnet", "sepolia").keys()
    with pytest.raises(BadDocument, match="has no block 'holesky' with nodes; it has mainnet"):
        urls(text, "holesky")


def test_a_block_for_websockets_supplies_the_urls_of_the_same_nodes() -> None:
    first = {"http://192.0.2.1:8545": "ws://192.0.2.1:8546"}
    assert urls(NGINX, "mainnet") == first | {"http://192.0.2.2:8545": "ws://192.0.2.2:8546"}
    assert urls(HAPROXY, "mainnet") == first
    assert (
        urls("upstream geth { server 192.0.2.1:8545; } upstream websocket { server 192.0.2.1:8546; }")
        == first
    )
    assert urls("upstream a { server h:1; server h:2; } upstream a_ws { server h:2; }") == dict.fromkeys(
        ["http://h:1", "http://h:2"]
    )


@pytest.mark.parametrize(
    "text",
    [
        "upstream mainnet { server h:1; } upstream sepolia_ws { server h:2; }",
        "upstream a { server h:1; } upstream a_ws { server other:2; }",
        "upstream a { server h:1; server h:2; } upstream a_ws { server h:3; server h:4; }",
    ],
)
def test_websockets_that_may_belong_to_other_nodes_are_not_merged(text: str) -> None:
    with pytest.raises(BadDocument, match="several blocks"):
        urls(text)


def test_no_choice_is_needed_if_one_group_has_all_nodes_or_the_rows_have_pools() -> None:
    assert len(urls(PROXYD.replace('["a"]', '["a", "b"]'))) == 2
    assert len(urls("url,network,pool\nhttp://h:1,mainnet,a\nhttp://h:2,sepolia,b\n")) == 2


def test_a_chain_is_chosen_as_its_rows_spell_it_and_rows_without_one_are_offered_too() -> None:
    table = "url,chain\nhttp://h:1,Mainnet\nhttp://h:2,Sepolia\nhttp://h:3,\n"
    with pytest.raises(BadDocument, match=r"sepolia \(line 3\), other \(line 4\)"):
        urls(table)
    assert list(urls(table, "Mainnet", "other")) == ["http://h:1", "http://h:3"]


def test_backends_with_the_same_server_names_get_distinct_ids_and_a_template_is_reported() -> None:
    found = read_list(HAPROXY, "f", kind="evm", blocks=["mainnet", "sepolia"])
    assert [node.node_id for node in found.nodes] == ["mainnet-s1", "sepolia-s1"]
    assert found.unusable == ("the server-template in line 13",)
