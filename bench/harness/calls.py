"""Typical client requests, serialised as their libraries do."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from itertools import chain

WALLETS = 100
"""Number of wallets, each with its own address."""
CONTRACTS = tuple("0x" + f"{byte:02x}" * 20 for byte in (0xA1, 0xA2, 0xA3))
LATEST_BLOCK = ("eth_getBlockByNumber", "latest", False)


def serialise(calls: Iterable[Sequence[object]], *, empty: bool = False) -> tuple[bytes, ...]:
    """Serialise (method, *params) calls as viem does, omitting empty `params`; with `empty` they are kept, as in
    @iota/iota-sdk."""
    return tuple(
        _json(
            {"jsonrpc": "2.0", "id": number, "method": method}
            | ({"params": params} if params or empty else {})
        )
        for number, (method, *params) in enumerate(calls)
    )


def wallets() -> tuple[bytes, ...]:
    """viem 2's requests for wallets that refresh their balance, two tokens and the fee after each block. It polls three
    times per block, as it does with a block time of 12 s."""
    return serialise(chain.from_iterable(_view(_address(wallet)) for wallet in range(WALLETS)))


def batches(*, accounts: int = 1) -> tuple[bytes, ...]:
    """ethers 6 batches with five calls per account, for its balance and three token balances."""
    return tuple(
        batch(
            chain.from_iterable(_funds(_address(first + each)) for each in range(accounts)), first=first * 5
        )
        for first in range(0, WALLETS, accounts)
    )


def batch(calls: Iterable[tuple[str, Sequence[object]]], *, first: int = 0) -> bytes:
    """Serialise (method, params) calls as one ethers 6 batch, with ids from `first`."""
    return _json(
        [
            {"method": method, "params": params, "id": number, "jsonrpc": "2.0"}
            for number, (method, params) in enumerate(calls, first)
        ]
    )


def _view(address: str) -> list[Sequence[object]]:
    return [
        *[("eth_blockNumber",)] * 3,
        ("eth_getBalance", address, "latest"),
        *(("eth_call", {"data": _balance_of(address), "to": token}, "latest") for token in CONTRACTS[:2]),
        LATEST_BLOCK,
        ("eth_maxPriorityFeePerGas",),
    ]


def _funds(address: str) -> list[tuple[str, Sequence[object]]]:
    return [
        ("eth_getBalance", [address, "latest"]),
        ("eth_chainId", []),
        *(("eth_call", [{"to": token, "data": _balance_of(address)}, "latest"]) for token in CONTRACTS),
    ]


def _address(wallet: int) -> str:
    return f"0x{wallet:02x}" + "b2" * 19


def _balance_of(address: str) -> str:
    return "0x70a08231" + "0" * 24 + address.removeprefix("0x")


def _json(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()
