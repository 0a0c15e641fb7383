"""The guard's decision says whether a request needs a trusted node."""

from __future__ import annotations

import json

import pytest

from nodegate.base.documents import parse
from nodegate.haproxy.contract.decision import Decision, Outcome, TrustNeed
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import program_parts

METHODS = "[methods.eth_chainId]\ntrusted_only = true\n[methods.eth_gasPrice]\nprefer_trusted = true\n"


def guard_of(kind: str, toml: str = "") -> Guard:
    return Guard(
        kind, program_parts(load_policy(kind, parse(f'kind = "{kind}"\n{toml}', file="own.toml")).policy)
    )


@pytest.mark.parametrize(
    ("methods", "need"),
    [
        ("eth_blockNumber", None),
        ("eth_gasPrice eth_blockNumber", TrustNeed.PREFERRED),
        ("eth_blockNumber eth_chainId eth_gasPrice", TrustNeed.ONLY),
    ],
)
def test_a_batch_has_the_strongest_need_of_its_calls(methods: str, need: TrustNeed | None) -> None:
    calls = [{"jsonrpc": "2.0", "id": name, "method": name} for name in methods.split()]
    decision = guard_of("evm", METHODS).validate_body(json.dumps(calls).encode())
    assert decision.call.trust is need
    assert Decision.parse(decision.serialize()) == decision


@pytest.mark.parametrize(
    ("body", "unread", "need"),
    [
        (b'{"query":"{chainIdentifier}"}', 0, None),
        (b'{"query":"{dryRunTransactionBlock}"}', 0, TrustNeed.PREFERRED),
        (b'{"variables":{"bytes":"AAAA', 50_000, TrustNeed.PREFERRED),
    ],
)
def test_a_query_prefers_trusted_nodes_if_it_may_have_a_listed_word(
    body: bytes, unread: int, need: TrustNeed | None
) -> None:
    size = len(body) + unread
    headers = [("content-type", b"application/json"), ("content-length", b"%d" % size)]
    assert guard_of("rebased-graphql").validate("POST", b"/", headers, body, size=size).call.trust is need


@pytest.mark.parametrize(
    ("kind", "toml", "need"),
    [
        ("evm", METHODS, None),
        ("rebased", "[head]\nwebsocket = true\n", None),
        (
            "rebased",
            "[head]\nwebsocket = true\n[methods.iota_getObject]\ntrusted_only = true\n",
            TrustNeed.ONLY,
        ),
    ],
)
def test_an_unchecked_websocket_is_trusted_only_if_any_method_is(
    kind: str, toml: str, need: TrustNeed | None
) -> None:
    decision = guard_of(kind, toml).validate("GET", b"/", [("upgrade", b"websocket")], b"")
    assert (decision.outcome, decision.call.trust) == (Outcome.UPGRADE, need)
