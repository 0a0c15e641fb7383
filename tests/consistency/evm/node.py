"""One simulated EVM node: its view of the chain, its RPC methods and its faults. Pure: the clock is passed in."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from consistency.evm.chain import (
    Block,
    Chain,
    Json,
    View,
    digest,
    matches,
    provisional_hash,
    state_key,
)
from consistency.evm.transactions import CHAIN_ID, Transaction

FINALITY_DEPTH = 16
SAFE_DEPTH = 8
STATE_RETENTION = 128
"""The blocks for which a pruned node has the state."""

_CONSTANTS = {
    "eth_chainId": hex(CHAIN_ID),
    "net_version": str(CHAIN_ID),
    "eth_syncing": False,
    "net_peerCount": "0x19",
    "web3_clientVersion": "Simulated/v1.0.0",
}
STATE_METHODS = {"eth_getBalance": 1, "eth_call": 1, "eth_getCode": 1, "eth_getStorageAt": 2}
"""The position of each method's block parameter."""

REVERTING = "0xdeadbeef"
"""The data of an `eth_call` that always reverts."""

UNFUNDED = "insufficient funds for gas * price + value"

MARKER = "0x" + "f" * 24
"""The start of the accounts by whose balance a client's node is found. No cache has them, and no proxy changes them."""


def marked_account(client: int, count: int) -> str:
    return f"{MARKER}{client:08x}{count:08x}"


class RpcError(Exception):
    def __init__(self, message: str, code: int = -32000) -> None:
        super().__init__(message)
        self.code = code


@dataclass(slots=True)
class Behaviour:
    """How a node departs from an archive node with complete indexes."""

    index_delay: float = 0.0
    """Seconds for which `eth_getLogs` lacks a new block's logs."""
    indexes_partly: bool = False
    """Meanwhile, it has the first half of them."""
    first_block: int = 0
    """Older blocks are pruned, and so is old state. Calls for them fail."""
    first_indexed: int = 0
    """The transactions of older blocks are not found by their hashes, as on geth with its default settings."""
    finalized: int | None = None
    """The finalized height, if it does not follow the head."""
    preconfirms: bool = False
    has_system_logs: bool = False
    is_slow: bool = False
    failing_share: float = 0.0
    """Of the calls, which get an internal error."""
    broken_share: float = 0.0
    """Of the HTTP responses, which break off in the middle."""

    # The others are wrong data.
    max_logs: int | None = None
    missing_logs: range = range(0)
    ignores_block_parameter: bool = False
    has_wrong_state: bool = False
    fork: View | None = None
    """The private branch that the node follows."""


@dataclass(frozen=True, slots=True)
class _Subscription:
    query: Json | None
    """None for new heads."""
    deliver: Callable[[Json], None]


class Node:
    def __init__(
        self,
        name: str,
        chain: Chain,
        now: Callable[[], float],
        broadcast: Callable[[Node, Transaction], None],
    ) -> None:
        self.name = name
        self.behaviour = Behaviour()
        self.view = chain.views[-1]
        self.wrong_responses: list[tuple[float, int]] = []
        """When the node sent wrong data, and about which height."""
        self.visits: list[tuple[float, int]] = []
        """When it got a call for a marked account, and the number of that client."""
        self._chain = chain
        self._now = now
        self._broadcast = broadcast
        self._indexed_at: dict[Block, float] = {}
        """When each block that the node has imported during the run is in its log index."""
        self._index_busy_until = 0.0
        self._mempool: dict[str, Transaction] = {}
        self._pending_nonces: dict[str, int] = {}
        self._subscriptions: dict[str, _Subscription] = {}
        self._filters: dict[str, list[Json | str]] = {}
        self._next_subscription = 0

    def adopt(self, view: View) -> None:
        """Switch to a new head, and notify subscribers."""
        removed = self.view.beyond(view)
        added = view.beyond(self.view)
        self.view = view
        self._index_busy_until = max(self._index_busy_until, self._now() + self.behaviour.index_delay)
        for block in added:
            self._indexed_at[block] = self._index_busy_until
            for transaction in block.sent.values():
                self.receive(transaction)
        logs = [{**log, "removed": True} for block in removed for log in block.logs]
        logs += [log for block in added for log in block.logs]
        for subscription in self._subscriptions.values():
            if subscription.query is None:
                events = [block.header for block in added]
            else:
                events = [log for log in logs if matches(log, subscription.query)]
            for event in events:
                subscription.deliver(event)

    def receive(self, transaction: Transaction) -> None:
        self._mempool[transaction.hash] = transaction
        nonce = self._pending_nonces.get(transaction.sender, 0)
        self._pending_nonces[transaction.sender] = max(nonce, transaction.nonce + 1)

    def subscribe(self, query: Json | None, deliver: Callable[[str, Json], None]) -> str:
        self._next_subscription += 1
        name = digest(self.name, self._next_subscription)[:34]
        self._subscriptions[name] = _Subscription(query, lambda event: deliver(name, event))
        return name

    def call(self, method: str, params: Sequence[Any]) -> Any:
        """The result of a call. Raises RpcError."""
        if method in _CONSTANTS:
            return _CONSTANTS[method]
        if method in STATE_METHODS:
            return self._read_state(method, params)
        if not method.startswith("eth_") or not hasattr(self, method):
            raise RpcError(f"the method {method} does not exist/is not available", -32601)
        handler = getattr(self, method)
        if not params and handler.__code__.co_argcount > 1 + len(handler.__defaults__ or ()):
            raise RpcError(
                "missing value for required argument 0", -32602
            )  # so some gateways detect a method
        return handler(*params)

    def dry_run(self, method: str, params: Sequence[Any]) -> Any:
        """The result of a read, which is not recorded. Raises RpcError also if it would be wrong or incomplete."""
        node = copy.copy(self)
        node.wrong_responses = []
        node.visits = []
        result = node.call(method, params)
        if node.wrong_responses or (method == "eth_getLogs" and not node._has_indexed(*params)):
            raise RpcError("wrong data")
        return result

    def has_filter(self, name: str) -> bool:
        return name in self._filters

    def _has_indexed(self, query: Json) -> bool:
        if self._number(query.get("toBlock", "latest")) > self.view.head.number:
            return False
        return all(self._indexed_at.get(block, 0.0) <= self._now() for block in self._range(query))

    def _record_lacking(self, blocks: Iterable[Block]) -> None:
        """To lack a block is wrong data only for a node on a fork. Others are just behind."""
        if self.behaviour.fork is not None:
            self._record_wrong(block.number for block in blocks)

    def _record_wrong(self, numbers: Iterable[int]) -> None:
        now = self._now()
        self.wrong_responses += [(now, number) for number in numbers]

    def _served(self, block: Block) -> Block:
        if block.is_rogue:
            self._record_wrong([block.number])
        return block

    def _number(self, name: str) -> int:
        if name in {"latest", "pending"}:
            return self.view.head.number
        if name == "safe":
            return self.view.at_or_below(self._number("finalized") + FINALITY_DEPTH - SAFE_DEPTH).number
        if name == "finalized":
            finalized = self.behaviour.finalized or self.view.head.number - FINALITY_DEPTH
            return self.view.at_or_below(finalized).number
        return self.behaviour.first_block if name == "earliest" else int(name, 16)

    def _block(self, name: str | Json) -> Block | None:
        """The block with this tag, number or hash, which may be in an object of EIP-1898."""
        if isinstance(name, dict):
            block = self._block(name.get("blockHash") or name["blockNumber"])
            if block and name.get("requireCanonical") and not self.view.contains(block):
                raise RpcError("hash is not currently canonical")
            return block
        if len(name) == 66:
            block = self._chain.by_hash.get(name)
            if block is None:
                return None
            if not self.view.contains(block) and block not in self._indexed_at:
                self._record_lacking([block])
                return None
        else:
            number = self._number(name)
            block = self.view.at(number)
            if block is None and number < self.view.head.number:
                raise RpcError(f"requested epoch was a null round ({number})", 12)
        if block and 0 < block.number < self.behaviour.first_block:
            raise RpcError("pruned history unavailable", 4444)
        return block and self._served(block)

    def _state_block(self, name: str | Json) -> Block:
        block = self._block(name)
        if block is None:
            raise RpcError("header not found")
        if self.behaviour.first_block and block.number < self.view.head.number - STATE_RETENTION:
            raise RpcError(f"historical state {block.hash[2:]} is not available")
        return block

    def _read_state(self, method: str, params: Sequence[Any]) -> str:
        if method == "eth_getBalance" and params[0].startswith(MARKER):
            self.visits.append((self._now(), int(params[0].removeprefix(MARKER)[:8], 16)))
        if method == "eth_call" and params[0].get("data") == REVERTING:
            raise RpcError("execution reverted", 3)
        position = STATE_METHODS[method]
        name = params[position] if len(params) > position else "latest"
        if self.behaviour.ignores_block_parameter:
            block = self.view.head
            self._record_ignored(name)
        else:
            block = self._state_block(name)
        key = state_key(method, params)
        if self.behaviour.has_wrong_state:
            key = ("wrong", key)
            self._record_wrong([block.number])
        value = block.state(key)
        return hex(int(value, 16)) if method == "eth_getBalance" else value

    def _record_ignored(self, name: str | Json) -> None:
        if isinstance(name, dict):
            name = name.get("blockHash") or name["blockNumber"]
        block = self._chain.by_hash.get(name)
        number = block.number if block else self._number(name)
        if block or number != self.view.head.number:
            self._record_wrong([number])

    def _inclusion(self, transaction: str) -> tuple[Block, int] | None:
        oldest = max(self.behaviour.first_block, self.behaviour.first_indexed)
        for block in self._chain.inclusions.get(transaction, ()):
            if self.view.contains(block) and block.number >= oldest:
                return self._served(block), block.transactions.index(transaction)
        self._record_lacking(self._chain.inclusions.get(transaction, ()))
        return None

    def _indexed_logs(self, block: Block) -> list[Json]:
        behaviour = self.behaviour
        if block.number in behaviour.missing_logs:
            self._record_wrong([block.number])
            return []
        if self._now() < self._indexed_at.get(block, 0.0):
            return block.logs[: len(block.logs) // 2] if behaviour.indexes_partly else []
        if behaviour.has_system_logs and block.number % 2:
            return [*block.logs, block.system_log]
        return block.logs

    def _range(self, query: Json) -> Iterable[Block]:
        """Like many nodes, this one silently ends a range at its head."""
        if "blockHash" in query:
            block = self._block(query["blockHash"])
            if block is None:
                raise RpcError("unknown block")
            return [block]
        first = self._number(query.get("fromBlock", "latest"))
        if first < self.behaviour.first_block:
            raise RpcError("pruned history unavailable", 4444)
        last = self._number(query.get("toBlock", "latest"))
        if self.behaviour.fork is not None:
            self._record_wrong(range(first, last + 1))
        return self.view.blocks(first, last)

    def eth_getLogs(self, query: Json) -> list[Json]:
        logs = [
            log for block in self._range(query) for log in self._indexed_logs(block) if matches(log, query)
        ]
        cap = self.behaviour.max_logs
        if cap is not None:
            self._record_wrong({int(log["blockNumber"], 16) for log in logs[cap:]})
        return logs[:cap]

    def eth_blockNumber(self) -> str:
        return hex(self.view.head.number)

    def eth_getBlockByNumber(self, name: str, full: bool = False) -> Json | None:
        block = self._block(name)
        return block and block.document(full=full)

    def eth_getBlockByHash(self, name: str, full: bool = False) -> Json | None:
        return self.eth_getBlockByNumber(name, full)

    def eth_getBlockReceipts(self, name: str | Json) -> list[Json] | None:
        block = self._block(name)
        return block and block.receipts

    def eth_getTransactionByHash(self, transaction: str) -> Json | None:
        if inclusion := self._inclusion(transaction):
            block, index = inclusion
            return block.transaction(index)
        if transaction in self._mempool:
            return self._mempool[transaction].document()
        return None

    def eth_getTransactionReceipt(self, transaction: str) -> Json | None:
        if inclusion := self._inclusion(transaction):
            block, index = inclusion
            return block.receipts[index]
        if self.behaviour.preconfirms and transaction in self._mempool:
            number = self.view.head.number + 1
            return {
                "transactionHash": transaction,
                "blockNumber": hex(number),
                "blockHash": provisional_hash(number),
                "transactionIndex": "0x0",
                "status": "0x1",
                "cumulativeGasUsed": hex(21_000),
                "logs": [],
            }
        return None

    def eth_getTransactionCount(self, account: str, name: str | Json = "latest") -> str:
        if name != "pending":
            self._record_lacking(self._chain.views[-1].beyond(self.view))
        nonces = self._pending_nonces if name == "pending" else self._state_block(name).nonces
        return hex(nonces.get(account, 0))

    def eth_sendRawTransaction(self, raw: str) -> str:
        transaction = Transaction.parse(raw)
        if transaction.hash in self._mempool:
            raise RpcError("already known")
        funding = self._chain.by_hash.get(self._chain.funding.get(transaction.hash, ""))
        if funding is not None and not self.view.contains(funding):
            self._record_lacking([funding])
            raise RpcError(UNFUNDED)
        self.receive(transaction)
        self._broadcast(self, transaction)
        return transaction.hash

    def eth_newFilter(self, query: Json) -> str:
        name = self.subscribe(query, lambda name, log: self._filters[name].append(log))
        self._filters[name] = []
        return name

    def eth_newBlockFilter(self) -> str:
        name = self.subscribe(None, lambda name, header: self._filters[name].append(header["hash"]))
        self._filters[name] = []
        return name

    def eth_getFilterChanges(self, name: str) -> list[Json | str]:
        if name not in self._filters:
            raise RpcError("filter not found")
        changes = self._filters[name]
        self._filters[name] = []
        return changes

    def eth_unsubscribe(self, name: str) -> bool:
        self._filters.pop(name, None)
        return self._subscriptions.pop(name, None) is not None
