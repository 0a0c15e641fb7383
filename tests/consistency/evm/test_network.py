"""The simulated nodes give other gateways no reason to refuse them, and know which calls they could have served."""

from __future__ import annotations

import json
from typing import Any

import pytest

from consistency.evm.network import Network
from consistency.evm.transactions import ACCOUNTS, LARGE_EVERY, Transaction
from consistency.evm.transport import Exchange
from consistency.evm.workload import able_nodes
from consistency.workload import Run, client_session


@pytest.fixture
def network() -> Network:
    return Network(Run(seed=1, operations=1, duration=1))


@pytest.mark.parametrize("nonce", [0, LARGE_EVERY - 1])
def test_a_wallet_library_recovers_the_sender_of_a_transaction(nonce: int) -> None:
    from eth_account import Account  # each worker would spend half a second on it

    transaction = Transaction(ACCOUNTS[3], nonce)
    assert Account.recover_transaction(transaction.raw).lower() == transaction.sender
    assert Transaction.parse(transaction.raw) == transaction


@pytest.mark.parametrize("finalized", [None, 1100])
def test_safe_is_between_finalized_and_latest(network: Network, finalized: int | None) -> None:
    node = network.nodes[0]
    node.behaviour.finalized = finalized
    final, safe, latest = (
        int(node.eth_getBlockByNumber(tag)["number"], 16) for tag in ("finalized", "safe", "latest")
    )
    assert final < safe < latest


def test_blocks_and_receipts_have_the_sizes_of_mainnet(network: Network) -> None:
    blocks = list(network.view.blocks(1, 20))
    assert len(json.dumps([block.document() for block in blocks])) > 20 * 15_000
    assert len(json.dumps([block.document(full=True) for block in blocks])) > 20 * 150_000
    assert len(json.dumps([block.receipts for block in blocks])) > 20 * 200_000


@pytest.mark.parametrize(("client", "encoding"), [(0, "gzip"), (1, None)])
async def test_every_second_client_gets_gzip(network: Network, client: int, encoding: str | None) -> None:
    async with network.running(), client_session(client) as session:
        url = network.servers[network.nodes[0]].url
        async with session.post(url, json={"id": 1, "method": "eth_chainId"}) as response:
            assert response.headers.get("Content-Encoding") == encoding


def test_a_node_could_have_served_only_what_it_has_complete_and_correct(network: Network) -> None:
    def able(method: str, *params: Any) -> object:
        return able_nodes(network, Exchange("alice", method, params, 1, 1, "http", error="refused"))

    pruned, wrong, good = network.nodes
    pruned.behaviour.first_block = 700
    wrong.behaviour.missing_logs = range(700)
    assert able("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0x9"}) == [good]
    assert not wrong.wrong_responses
    assert able("eth_getTransactionReceipt", network.view.at(5).transactions[0]) == [wrong, good]
    assert able("eth_getTransactionReceipt", "0x" + "12" * 32) == network.nodes
    assert able("eth_getBalance", ACCOUNTS[0], hex(9000)) == []
    assert able("eth_getFilterChanges", pruned.eth_newBlockFilter()) == [pruned]
