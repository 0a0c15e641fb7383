"""Clients may use the paths of the nodes' own API."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.config.frontend.pool_lookup import lookup_lines
from nodegate.kinds import adapter_of
from support.dataplane.guarded import gateway, guarded, policy

EVM = adapter_of("evm").traffic


@pytest.mark.parametrize(
    ("path", "socket"),
    [
        ("", ""),
        ("/evm", "/evm"),
        ("/rpc", "/rpc"),
        ("/ext/bc/C/rpc", "/ext/bc/C/ws"),
        ("/key/ext/bc/2q9e4r6M/rpc", "/key/ext/bc/2q9e4r6M/ws"),
        ("/wasp/v1/chain/evm", "/wasp/v1/chain/evm/ws"),
    ],
)
def test_the_websocket_path_follows_from_the_api_path(path: str, socket: str) -> None:
    assert EVM.socket_path_of(path) == socket


@pytest.mark.parametrize(
    ("path", "toml", "accepted"),
    [
        ("/evm", "", {"/evm"}),
        ("/a/ext/bc/C/rpc", "", {"/a/ext/bc/C/rpc", "/a/ext/bc/C/ws", "/ext/bc/C/rpc", "/ext/bc/C/ws"}),
        ("", "", set()),
        ("/v1/chain/evm", "", set()),  # in the shipped policy
        ("/evm", '[head]\npaths = ["/private"]', set()),
    ],
)
def test_only_the_nodes_own_paths_count_as_the_root(path: str, toml: str, accepted: set[str]) -> None:
    spec = replace(gateway(guarded(policy("evm", toml))), traffic={"main": replace(EVM, upstream_path=path)})
    rules = [line for line in lookup_lines(spec, returned=False) if "set-path" in line]
    assert {word.rstrip("/") for line in rules for word in line[3:] if word.startswith("/")} == accepted
    assert len(rules) == bool(accepted)
