"""Converts recorded calls to operations: which block a response reveals, and whether it is exactly that block's data. Pure."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from consistency.checks import record_unfunded
from consistency.evm.chain import Block, Chain, Json, View, matches, provisional_hash, state_key
from consistency.evm.clients import QUORUM
from consistency.evm.node import STATE_METHODS, UNFUNDED
from consistency.evm.streams import logs_in
from consistency.evm.transactions import Transaction
from consistency.evm.transport import Exchange
from consistency.history import Defect, Expiry, Guarantee, Operation, Read
from consistency.truth import FOREVER, Truth

_LONG_HEX = re.compile(r"(0x[0-9a-f]{8})[0-9a-f]{32,}")
_QUANTITY = re.compile(r'"(0x[0-9a-f]{1,4})"')


class _Wrong(Exception):
    def __init__(self, text: str, block: Block | None = None, guarantee: Guarantee = Guarantee.VALID) -> None:
        super().__init__(text)
        self.defect = Defect(guarantee, text, block and block.hash)


@dataclass(slots=True)
class Interpreter:
    chain: Chain
    truth: Truth
    shared_log_cap: int | None = None
    """The number of logs after which all nodes silently end a result."""

    def operations(self, exchanges: Iterable[Exchange]) -> Iterator[Operation]:
        """The operations of one client, whose calls follow each other."""
        written: Transaction | None = None
        for exchange in exchanges:
            operation = Operation(
                client=exchange.client,
                call=_format_call(exchange),
                invoked=exchange.invoked,
                completed=exchange.completed,
                via=exchange.via,
                error=exchange.error,
                able_nodes=exchange.able_nodes,
                session_since=exchange.session_since,
                needed_nodes=QUORUM if (exchange.error or "").startswith("no quorum") else 1,
            )
            if exchange.error == UNFUNDED and exchange.funded_by is not None:
                record_unfunded(operation, exchange.funded_by, self.truth)
            elif exchange.error is None:
                self._interpret(exchange, operation)
                if written is not None and operation.defect is None and _lacks(exchange, written):
                    operation.missing_write = written.hash
                if exchange.method == "eth_sendRawTransaction":
                    written = Transaction.parse(exchange.params[0])
            yield operation

    def _interpret(self, exchange: Exchange, operation: Operation) -> None:
        interpreters = {
            "eth_blockNumber": self._block_number,
            "eth_getBlockByNumber": self._block,
            "eth_getBlockByHash": self._block,
            "eth_getBlockReceipts": self._block_receipts,
            "eth_getTransactionByHash": self._transaction,
            "eth_getTransactionReceipt": self._transaction,
            "eth_sendRawTransaction": self._acknowledgement,
            "eth_getTransactionCount": self._nonce,
            "eth_getLogs": self._logs,
            "eth_getFilterChanges": self._delivery,
            "eth_subscription": self._delivery,
        }
        interpret = self._state if exchange.method in STATE_METHODS else interpreters.get(exchange.method)
        try:
            if interpret is not None:
                interpret(exchange, operation)
        except _Wrong as wrong:
            operation.defect = wrong.defect
        except (KeyError, TypeError, ValueError):
            operation.defect = Defect(Guarantee.VALID, f"a malformed result: {exchange.result!r:.80}")

    def _known(self, block: Block | None) -> Block:
        if block is None:
            raise _Wrong("data of a block that is not on this chain")
        if block.is_rogue:
            raise _Wrong(f"{self.truth.label(block.hash)} of one node's fork", block)
        return block

    def _reveal(self, operation: Operation, block: Block, name: str | Json) -> None:
        """Record the block of a response to a call for the block with this tag, number or hash."""
        operation.block = block.hash
        if name == "latest":
            operation.read = Read.HEAD
            return
        if isinstance(name, dict):
            name = name["blockHash"]
        if name == hex(block.number):
            operation.read = Read.CANONICAL
        elif name != block.hash:
            # After a rewind, the requested block may be on no current branch.
            requested = self.chain.by_hash.get(name) or (self.chain.by_number[int(name, 16)] or [block])[-1]
            raise _Wrong(f"data of {self.truth.label(block.hash)}", requested)

    def _view(self, operation: Operation) -> View:
        """The network's view when the response arrived."""
        return self.chain.views[self.truth.newest_version(operation.completed)]

    def _views(self, operation: Operation) -> list[View]:
        """The network's views until the response arrived, by version."""
        return self.chain.views[: self.truth.newest_version(operation.completed) + 1]

    def _require_version(self, operation: Operation, fits: Callable[[View], bool], wrong: _Wrong) -> None:
        """For a result that names no block: record the last version that `fits` it, or raise `wrong`."""
        versions = [version for version, view in enumerate(self._views(operation)) if fits(view)]
        if not versions:
            raise wrong
        operation.expiry = Expiry(versions[-1], replace(wrong.defect, guarantee=Guarantee.MONOTONIC))

    def _named(self, name: str, operation: Operation) -> Block | None:
        if name == "latest":
            raise _Wrong("null")
        if name in self.chain.by_hash:
            return self.chain.by_hash[name]
        return self._view(operation).at(int(name, 16))

    def _expect(self, result: Any, expected: Any, block: Block) -> None:
        if result != expected:
            raise _Wrong(f"wrong data about {self.truth.label(block.hash)}", block)

    def _block_number(self, exchange: Exchange, operation: Operation) -> None:
        operation.read = Read.HEAD
        operation.height = int(exchange.result, 16)

    def _block(self, exchange: Exchange, operation: Operation) -> None:
        if exchange.result is None:
            self._missing_block(exchange, operation)
            return
        block = self._known(self.chain.by_hash.get(exchange.result["hash"]))
        self._reveal(operation, block, exchange.params[0])
        self._expect(exchange.result, block.document(full=exchange.params[1]), block)

    def _missing_block(self, exchange: Exchange, operation: Operation) -> None:
        if block := self._named(exchange.params[0], operation):
            operation.missing = block.hash

    def _block_receipts(self, exchange: Exchange, operation: Operation) -> None:
        if exchange.result is None:
            self._missing_block(exchange, operation)
        elif exchange.result:
            block = self._known(self.chain.by_hash.get(exchange.result[0]["blockHash"]))
            self._reveal(operation, block, exchange.params[0])
            self._expect(exchange.result, block.receipts, block)
        else:
            number = int(exchange.params[0], 16)

            def has_empty_block(view: View) -> bool:
                block = view.at(number)
                return block is not None and not block.transactions

            wrong = _Wrong("no receipts", next(iter(self.chain.by_number[number]), None))
            self._require_version(operation, has_empty_block, wrong)

    def _transaction(self, exchange: Exchange, operation: Operation) -> None:
        transaction = exchange.params[0]
        result = exchange.result
        if _is_unconfirmed(result):
            if result is not None and transaction not in (result.get("hash"), result.get("transactionHash")):
                raise _Wrong("another transaction")
            for block in filter(self._view(operation).contains, self.chain.inclusions.get(transaction, ())):
                operation.missing = block.hash
            return
        block = self._known(self.chain.by_hash.get(result["blockHash"]))
        self._reveal(operation, block, hex(block.number))
        index = block.transactions.index(transaction)
        is_receipt = exchange.method == "eth_getTransactionReceipt"
        self._expect(result, block.receipts[index] if is_receipt else block.transaction(index), block)

    def _acknowledgement(self, exchange: Exchange, operation: Operation) -> None:
        transaction = Transaction.parse(exchange.params[0])
        if exchange.result != transaction.hash:
            raise _Wrong("the hash of another transaction")
        if not self._is_accepted(transaction, operation):
            raise _Wrong("its hash, although no node has accepted it")

    def _is_accepted(self, transaction: Transaction, operation: Operation) -> bool:
        _, accepted = self.truth.writes.get(transaction.hash, ("", math.inf))
        return accepted <= operation.completed

    def _nonce(self, exchange: Exchange, operation: Operation) -> None:
        account, tag = exchange.params
        nonce = int(exchange.result, 16)
        if nonce > 0 and not self._is_accepted(Transaction(account, nonce - 1), operation):
            raise _Wrong(f"nonce {nonce}, which counts a transaction that no node has")
        if tag == "latest":
            uncounted = self.chain.inclusions.get(Transaction(account, nonce).hash, [None])[0]
            wrong = _Wrong(f"nonce {nonce}", uncounted)
            self._require_version(operation, lambda view: view.head.nonces.get(account, 0) <= nonce, wrong)
            if all(view.head.nonces.get(account, 0) < nonce for view in self._views(operation)):
                raise _Wrong(f"nonce {nonce}, which counts a transaction that is in no block")

    def _state(self, exchange: Exchange, operation: Operation) -> None:
        operation.is_state = True
        value = f"0x{int(exchange.result, 16):064x}"
        block = self._known(self.chain.block_of_state(value))
        self._reveal(operation, block, exchange.params[-1])
        self._expect(value, block.state(state_key(exchange.method, exchange.params)), block)

    def _delivery(self, exchange: Exchange, operation: Operation) -> None:
        """A notification or the changes of a filter. Their order is checked in `streams`."""
        if "parentHash" in exchange.result:
            block = self._known(self.chain.by_hash.get(exchange.result["hash"]))
            operation.block = block.hash
            self._expect({name: exchange.result[name] for name in block.header}, block.header, block)
            return
        if isinstance(exchange.result, list) and all(isinstance(each, str) for each in exchange.result):
            for name in exchange.result:
                operation.block = self._known(self.chain.by_hash.get(name)).hash
            return
        for log in logs_in(exchange):
            block = self._block_of_log({**log, "removed": False})
            if not log["removed"]:
                operation.block = block.hash

    def _block_of_log(self, log: Json) -> Block:
        block = self._known(self.chain.by_hash.get(log["blockHash"]))
        self._expect(log in block.logs, True, block)
        return block

    def _logs(self, exchange: Exchange, operation: Operation) -> None:
        query = exchange.params[0]
        logs = logs_in(exchange)
        closest: tuple[int, list[Json]] | None = None
        newer: list[Json] | None = None
        for version, blocks in self._candidate_ranges(query, operation):
            expected = [log for block in blocks for log in block.logs if matches(log, query)]
            is_capped = len(exchange.result) == self.shared_log_cap
            if logs == expected or (is_capped and logs == expected[: len(logs)]):
                if logs:
                    operation.block = self._block_of_log(logs[-1]).hash
                    operation.read = Read.KNOWN if "blockHash" in query else Read.CANONICAL
                if newer is not None:
                    operation.expiry = Expiry(version, self._difference(logs, newer).defect)
                return
            newer = expected
            common = _common_prefix(logs, expected)
            if closest is None or common > closest[0]:
                closest = (common, expected)
        for log in logs:
            self._block_of_log(log)
        if closest is None:
            raise _Wrong("logs of a range that no node had")
        raise self._difference(logs, closest[1])

    def _difference(self, logs: list[Json], expected: list[Json]) -> _Wrong:
        common = _common_prefix(logs, expected)
        differing = [each[common] for each in (expected, logs) if common < len(each)]
        block = min((self.chain.by_hash[log["blockHash"]] for log in differing), key=lambda each: each.number)
        text = (
            f"{len(logs)} of {len(expected)} logs; the first difference is in {self.truth.label(block.hash)}"
        )
        return _Wrong(text, block, Guarantee.COMPLETE)

    def _candidate_ranges(self, query: Json, operation: Operation) -> Iterator[tuple[int, list[Block]]]:
        """The blocks of a query on each branch, newest first, after the last version that has them. The client has seen
        the end of its range, so a range is shorter only if the chain has shrunk since. One up to `latest` ends at a head."""
        views = self._views(operation)
        if "blockHash" in query:
            yield len(views) - 1, [self.chain.by_hash[query["blockHash"]]]
            return
        first = int(query["fromBlock"], 16)
        last = FOREVER
        reached = 0
        if query["toBlock"] != "latest":
            last = int(query["toBlock"], 16)
            reached = next(
                (version for version, view in enumerate(views) if view.head.number >= last), len(views)
            )
        ends = set()
        for version in reversed(range(reached, len(views))):
            end = views[version].at_or_below(last)
            if end not in ends:
                ends.add(end)
                yield version, list(views[version].blocks(first, last))


def _is_unconfirmed(result: Json | None) -> bool:
    """True for null, a pending transaction or a preconfirmed receipt."""
    if result is None or result["blockNumber"] is None:
        return True
    return result["blockHash"] == provisional_hash(int(result["blockNumber"], 16))


def _lacks(exchange: Exchange, written: Transaction) -> bool:
    if exchange.method == "eth_getTransactionByHash":
        return exchange.params[0] == written.hash and exchange.result is None
    if exchange.method == "eth_getTransactionCount" and exchange.params[1] == "pending":
        return int(exchange.result, 16) <= written.nonce
    return False


def _common_prefix(first: list[Json], second: list[Json]) -> int:
    pairs = enumerate(zip(first, second, strict=False))
    return next((index for index, (one, other) in pairs if one != other), min(len(first), len(second)))


def _format_call(exchange: Exchange) -> str:
    """The call with shortened hashes and decimal block numbers."""
    text = _LONG_HEX.sub(r"\1", json.dumps(exchange.params)[1:-1])
    text = _QUANTITY.sub(lambda match: str(int(match[1], 16)), text).replace('"', "")
    return f"{exchange.method}({text})"
