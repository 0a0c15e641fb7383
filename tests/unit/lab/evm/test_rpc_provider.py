"""A provider in front of a node of the lab: whom it serves, what it refuses, and what it counts."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest

from nodegate.lab.evm.rpc_provider import Budget, LabProvider, Terms
from nodegate.lab.lab import Lab
from support.certificates import Authority

NOON = 1_700_000_000 // 86_400 * 86_400 + 43_200


@pytest.fixture
async def provider(lab: Lab) -> AsyncIterator[LabProvider]:
    node = await lab.add("evm")
    async with LabProvider(node.url, Terms(key="k1"), clock=lambda: NOON) as running:
        yield running


def call(method: str, *params: Any, identity: int = 1) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": identity, "method": method, "params": params}


async def ask(provider: LabProvider, body: Any, *, path: str = "", **headers: str) -> httpx.Response:
    async with httpx.AsyncClient(trust_env=False) as client:
        url = f"http://127.0.0.1:{provider.port}{path or provider.terms.path}"
        return await client.post(url, json=body, headers=headers)


async def test_only_who_has_the_key_is_served(provider: LabProvider) -> None:
    question = call("eth_chainId")
    assert (await ask(provider, question)).json()["result"] == "0x539"
    assert [(await ask(provider, question, path=path)).status_code for path in ("/", "/v3/k2")] == [401, 403]
    provider.terms = Terms(key="Bearer k1", header="Authorization", host="rpc.example.org")
    assert (await ask(provider, question, Authorization="Bearer k1")).status_code == 404
    assert (await ask(provider, question, Host="rpc.example.org")).status_code == 401
    named = {"Host": "rpc.example.org", "Authorization": "Bearer k1"}
    assert (await ask(provider, question, **named)).json()["result"] == "0x539"
    assert provider.calls == {"eth_chainId": 2}


async def test_calls_that_it_does_not_offer_are_refused_one_by_one(provider: LabProvider) -> None:
    provider.terms = replace(
        provider.terms, unsupported=frozenset({"trace_block"}), max_block_range=100, max_batch=3
    )
    batch = [
        call("trace_block", "0x1", identity=1),
        call("eth_getLogs", {"fromBlock": "0x1", "toBlock": "latest"}, identity=2),
        call("eth_chainId", identity=3),
    ]
    answers = {answer["id"]: answer for answer in (await ask(provider, batch)).json()}
    assert [answers[place]["error"]["code"] for place in (1, 2)] == [-32601, -32602]
    assert answers[3]["result"] == "0x539"
    assert (await ask(provider, [*batch, call("eth_chainId")])).status_code == 400
    assert provider.refused == {"method": 1, "range": 1, "batch": 1}


async def test_an_exhausted_quota_is_refused_with_the_time_to_wait(provider: LabProvider) -> None:
    provider.terms = replace(provider.terms, requests_per_day=2, retry_after=7)
    assert (await ask(provider, [call("eth_chainId"), call("eth_chainId")])).status_code == 200
    refused = await ask(provider, call("eth_chainId", identity=5))
    assert (refused.status_code, refused.headers["Retry-After"]) == (429, "7")
    assert (refused.json()["id"], refused.json()["error"]["code"]) == (5, -32005)
    provider.terms = replace(provider.terms, refusal_status=200, retry_after=None)
    refused = await ask(provider, call("eth_chainId"))
    assert (refused.status_code, "Retry-After" in refused.headers) == (200, False)
    provider.terms = replace(provider.terms, page=503)
    assert (await ask(provider, call("eth_chainId"))).headers["Content-Type"].startswith("text/html")


def test_budgets_are_new_each_second_and_each_day() -> None:
    budget = Budget()
    terms = Terms(requests_per_second=2, requests_per_day=4)

    def reason(calls: int, now: float) -> str | None:
        refusal = budget.spend(terms, calls, now)
        return refusal and refusal.reason

    assert [reason(1, NOON + at) for at in (0, 0.5, 0.9, 1.1)] == [None, None, "rate", None]
    assert [reason(2, NOON + at) for at in (10, 50_000)] == ["quota", None]


async def test_with_tls_it_has_one_name(lab: Lab, tmp_path: Path) -> None:
    node = await lab.add("evm")
    authority = Authority()
    own = authority.context(tmp_path, "localhost")
    trusted = ssl.create_default_context(cadata=authority.pem)
    async with (
        LabProvider(node.url, Terms(host="localhost"), tls=own) as provider,
        httpx.AsyncClient(trust_env=False, verify=trusted) as client,
    ):
        with pytest.raises(httpx.ConnectError):
            await client.post(
                provider.url, json=call("eth_chainId"), extensions={"sni_hostname": "other.example"}
            )
        assert (await client.post(provider.url, json=call("eth_chainId"))).json()["result"] == "0x539"


@pytest.mark.parametrize(
    ("wanted", "code"),
    [
        ({"fromBlock": "0x1", "toBlock": "0x64"}, None),
        ({"fromBlock": "0x1", "toBlock": "0x65"}, -32602),
        ({"fromBlock": "earliest", "toBlock": "0x63"}, None),
        ({"fromBlock": "earliest", "toBlock": "0x64"}, -32602),
        ({"fromBlock": "latest"}, None),
        ({"fromBlock": "0xzz"}, -32602),  # the node's own word
        ({"blockHash": "0x1"}, -32000),
    ],
)
async def test_a_range_counts_with_both_ends(provider: LabProvider, wanted: Any, code: int | None) -> None:
    provider.terms = replace(provider.terms, max_block_range=100)
    answer = (await ask(provider, call("eth_getLogs", wanted))).json()
    assert answer.get("error", {}).get("code") == code
    assert provider.refused["range"] == ("exceeds limit" in str(answer))


async def test_an_invalid_call_is_refused_and_not_counted(provider: LabProvider) -> None:
    for body in ([], 5, {"id": 1}, [call("eth_chainId"), {"method": 5}]):
        refused = await ask(provider, body)
        assert (refused.status_code, refused.json()["error"]["code"]) == (400, -32700)
    assert provider.refused == {"unreadable": 4}
    assert provider.budget.today == 0
