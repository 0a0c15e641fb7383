"""The ledger shared by a lab's IOTA Rebased nodes: checkpoints, coins and transaction execution. Pure.

As on the real network, nodes learn of a transaction with its checkpoint. The node that has submitted it knows it a
moment after the response, or at once if the client has waited for that.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from nodegate.base.text.base58 import base58
from nodegate.errors import Refused
from nodegate.lab.chain import Chain
from nodegate.lab.rebased.transaction import (
    Document,
    Input,
    ObjectRef,
    Transaction,
    digest_of,
    from_base58,
)
from nodegate.model import Instant

GENESIS_COINS: Final = 5
GENESIS_BALANCE: Final = 10_000_000_000
"""Nanos in each coin that an address has at first: 10 IOTA."""
RETAINED_TRANSACTIONS: Final = 20_000
RETAINED_ADDRESSES: Final = 20_000
CHECKPOINTS_PER_EPOCH: Final = 500
GAS_PRICE: Final = 1_000
"""The network's minimum price, in nanos per computation unit."""
LOCAL_DELAY: Final = 0.5
"""Seconds from a transaction's response until its node has executed it too. A real node took 0.3 to 1 s."""
UNKNOWN_OBJECT: Final = (
    "Could not find the referenced object {ref.id} at version Some(Version({ref.version}))"
)
SPENT_OBJECT: Final = (
    "Object ID {ref.id} Version {ref.version} Digest {ref.digest} is not available for consumption, "
    "current version: {current}"
)
_NUMBER_BYTES: Final = 6
_STAKE_ARGUMENTS: Final = 3
_COMPUTATION_UNITS: Final = 1_000
_STORAGE_NANOS: Final = 980_400
"""Nanos to store a coin; rebated when it is rewritten or deleted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Coin:
    """One version of a coin, written by `transaction`. A deleted coin has no `owner`, and a stake has a `validator`."""

    id: str
    version: int
    balance: int
    owner: str | None
    transaction: str
    validator: str | None = None

    @property
    def ref(self) -> ObjectRef:
        return _reference(self)


@lru_cache(maxsize=4096)
def _reference(coin: Coin) -> ObjectRef:
    """A coin's object reference. Cached, because a page of transactions names each coin several times."""
    text = f"{coin.id}/{coin.version}/{coin.balance}/{coin.owner}/{coin.transaction}"
    return ObjectRef(id=coin.id, version=coin.version, digest=digest_of("Object", text.encode()))


@dataclass(frozen=True, slots=True, kw_only=True)
class Effects:
    """A transaction's effects: the affected coins before and after (by id), its costs in nanos, and any error."""

    before: Mapping[str, Coin]
    after: Mapping[str, Coin]
    gas_coin: str
    computation: int
    storage: int
    rebate: int
    error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Executed:
    """A transaction with its effects. `checkpoint` includes it. `node` has submitted it, and knows it from `local_at` on."""

    transaction: Transaction
    raw: bytes
    signatures: tuple[str, ...]
    outcome: Effects
    node: str
    checkpoint: int
    local_at: float = 0.0


class Sent(NamedTuple):
    """A transaction that came over gRPC, and has no effects. Its fields mean the same as those of `Executed`."""

    checkpoint: int
    node: str
    local_at: float


Seen = Callable[[Executed], bool]
"""A predicate that is true if a node knows of the transaction."""

Find = Callable[[ObjectRef], Coin]


class Ledger(Chain):
    """The ledger that all IOTA Rebased nodes share. It grows by `extend` (a checkpoint) and `add` (a transaction)."""

    def __init__(self, *, seed: str, now: Instant, step: float = 2.0) -> None:
        super().__init__(seed=f"{seed}/rebased", now=now, step=step)
        self.genesis = digest_of("TransactionData", seed.encode())
        """The digest of the transaction that created all initial coins."""
        self.epoch_length = CHECKPOINTS_PER_EPOCH
        self.epoch_seconds = CHECKPOINTS_PER_EPOCH * step
        """The minimum duration of an epoch, in seconds."""
        self.executed: dict[str, Executed] = {}
        self.sent: dict[bytes, Sent] = {}  # by digest
        self._order: list[Executed] = []  # the values of `executed`, oldest first
        self._pruned_count = 0
        self._versions: dict[str, list[Coin]] = {}  # each coin's versions by coin id, oldest first
        self._held: dict[str, dict[str, None]] = {}  # ids of the coins that an address has or had

    def epoch_of(self, checkpoint: int) -> int:
        return checkpoint // self.epoch_length

    def add(self, done: Executed) -> None:
        self.executed[done.transaction.digest] = done
        self._order.append(done)
        for coin in done.outcome.after.values():
            self._versions.setdefault(coin.id, []).append(coin)
            if coin.owner is not None:
                self._coins_of(coin.owner)[coin.id] = None
        if len(self._order) > RETAINED_TRANSACTIONS:
            del self.executed[self._order.pop(0).transaction.digest]
            self._pruned_count += 1

    def included(self, checkpoint: int) -> list[str]:
        """Digests of a checkpoint's transactions, excluding the system transaction."""
        first = bisect_left(self._order, checkpoint, key=lambda done: done.checkpoint)
        return [done.transaction.digest for done in self._order[first : self._index_after(checkpoint)]]

    def until(self, checkpoint: int) -> list[Executed]:
        """The retained transactions up to this checkpoint, oldest first."""
        return self._order[: self._index_after(checkpoint)]

    def system_digest(self, checkpoint: int) -> str:
        """The digest of the transaction with which a checkpoint begins. It ends with the checkpoint's number."""
        if checkpoint == 0:
            return self.genesis
        start = hashlib.blake2b(f"{self.seed}/{checkpoint}".encode(), digest_size=32 - _NUMBER_BYTES).digest()
        return base58(start + checkpoint.to_bytes(_NUMBER_BYTES))

    def system_checkpoint(self, digest: str) -> int | None:
        """The number of the checkpoint whose system transaction has this base58 digest; None if there is none."""
        number = 0 if digest == self.genesis else int.from_bytes(from_base58(digest)[-_NUMBER_BYTES:])
        return number if self.system_digest(number) == digest else None

    def versions(self, coin_id: str, seen: Seen) -> list[Coin]:
        """The versions of a coin that a node has `seen`, oldest first."""
        return [each for each in self._versions.get(coin_id, ()) if self._is_seen(each, seen)]

    def total(self, checkpoint: int) -> int:
        return checkpoint + 1 + self._pruned_count + self._index_after(checkpoint)

    def _index_after(self, checkpoint: int) -> int:
        """Index of the first retained transaction after a checkpoint."""
        return bisect_right(self._order, checkpoint, key=lambda done: done.checkpoint)

    def coin(self, coin_id: str, seen: Seen | None = None) -> Coin | None:
        """The newest version of a coin, or None. With `seen`, only transactions for which it is true count."""
        return next(
            (each for each in reversed(self._versions.get(coin_id, ())) if self._is_seen(each, seen)), None
        )

    def coins(self, owner: str, seen: Seen) -> list[Coin]:
        return [coin for coin in self.objects(owner, seen) if coin.validator is None]

    def objects(self, owner: str, seen: Seen) -> list[Coin]:
        """The coins and stakes that `owner` has, counting only the transactions for which `seen` is true."""
        found = (self.coin(coin_id, seen) for coin_id in list(self._coins_of(owner)))
        return [coin for coin in found if coin is not None and coin.owner == owner]

    def _is_seen(self, coin: Coin, seen: Seen | None) -> bool:
        done = self.executed.get(coin.transaction)
        return seen is None or done is None or seen(done)

    def _coins_of(self, owner: str) -> dict[str, None]:
        """Ids of an address's coins. Every address has initial coins, created on first access."""
        if owner not in self._held:
            self._held[owner] = {}
            for coin in self._genesis_coins(owner):
                self._versions.setdefault(coin.id, []).insert(0, coin)
                self._held[owner][coin.id] = None
            if len(self._held) > RETAINED_ADDRESSES:
                self._evict(next(iter(self._held)))
        return self._held[owner]

    def _genesis_coins(self, owner: str) -> Iterator[Coin]:
        for position in range(GENESIS_COINS):
            name = f"{self.genesis}/{owner}/{position}".encode()
            coin_id = "0x" + hashlib.blake2b(name, digest_size=32).hexdigest()
            yield Coin(id=coin_id, version=1, balance=GENESIS_BALANCE, owner=owner, transaction=self.genesis)

    def _evict(self, owner: str) -> None:
        """Forget the address `owner` to free memory, together with its coins, except those that others own now."""
        for coin_id in self._held.pop(owner):
            newest = self.coin(coin_id)
            if newest is not None and newest.owner in (owner, None):
                del self._versions[coin_id]


_MOCK_GAS_COIN: Final = Coin(id="0x" + "0" * 64, version=1, balance=10**18, owner=None, transaction="1" * 32)


def validate_inputs(transaction: Transaction, ledger: Ledger, find: Find | None = None) -> dict[str, Coin]:
    """Validate a transaction and return its input coins by id. Raises Refused with the real node's message.

    The inputs must be the newest versions, unless a dry run passes `find` to look up those of one node."""
    if transaction.price < GAS_PRICE:
        raise Refused(f"Gas price {transaction.price} under reference gas price (RGP) {GAS_PRICE}")
    owners = {ref: transaction.sender for ref in transaction.inputs if isinstance(ref, ObjectRef)}
    owners |= dict.fromkeys(transaction.payment, transaction.payer)
    coins = {ref.id: find(ref) if find else _newest(ref, ledger) for ref in owners}
    for ref, owner in owners.items():
        if coins[ref.id].owner != owner:
            raise Refused(
                f"Object {ref.id} is owned by account address {coins[ref.id].owner}, but signer is {owner}"
            )
    held = sum(coins[ref.id].balance for ref in transaction.payment)
    if transaction.payment and held < transaction.budget:
        raise Refused(f"Balance of gas object {held} is lower than the needed amount: {transaction.budget}")
    return coins


def _newest(ref: ObjectRef, ledger: Ledger) -> Coin:
    coin = ledger.coin(ref.id)
    if coin is None or coin.owner is None or coin.version < ref.version:
        raise Refused(UNKNOWN_OBJECT.format(ref=ref))
    if coin.ref != ref:
        raise Refused(SPENT_OBJECT.format(ref=ref, current=coin.version))
    return coin


def execute(transaction: Transaction, coins: Mapping[str, Coin]) -> Effects:
    """Execute a transaction on its input `coins`. If it fails, it is charged for computation and changes nothing else.

    A transaction without a gas payment is a dry run, which uses a mock gas coin. Raises Refused if the payment lists a
    coin twice."""
    before = dict(coins)
    if transaction.payment:
        gas_coin = transaction.payment[0].id
    else:
        gas_coin = _MOCK_GAS_COIN.id
        before[gas_coin] = replace(_MOCK_GAS_COIN, owner=transaction.sender)
    work = _Execution(transaction, before, gas_coin)
    error = None
    computation = _COMPUTATION_UNITS * transaction.price
    rebate = _STORAGE_NANOS * len(before)
    try:
        work.run()
        if computation + work.storage - rebate > transaction.budget:
            raise Refused("InsufficientGas")
    except Refused as refused:
        work = _Execution(transaction, before, gas_coin)
        error = str(refused)
        computation = min(computation, transaction.budget)
    work.balances[gas_coin] += transaction.budget - (computation + work.storage - rebate)
    version = 1 + max(coin.version for coin in before.values())
    after = {
        coin_id: Coin(
            id=coin_id,
            version=version,
            balance=balance,
            owner=work.owners[coin_id],
            transaction=transaction.digest,
            validator=work.validators.get(coin_id),
        )
        for coin_id, balance in work.balances.items()
    }
    return Effects(
        before=before,
        after=after,
        gas_coin=gas_coin,
        computation=computation,
        storage=work.storage,
        rebate=rebate,
        error=error,
    )


class _Execution:
    """Runs a transaction's commands in order, after merging the payment coins and reserving the gas budget."""

    def __init__(self, transaction: Transaction, coins: Mapping[str, Coin], gas_coin: str) -> None:
        self._transaction = transaction
        self._gas_coin = gas_coin
        self._results: list[tuple[str, ...]] = []
        self._consumed: set[str] = set()  # coins that no further command may use
        self.balances = {coin_id: coin.balance for coin_id, coin in coins.items()}
        self.owners: dict[str, str | None] = {coin_id: coin.owner for coin_id, coin in coins.items()}
        """The owner of each coin: "" until it has one, None once deleted."""
        self.validators = {coin_id: coin.validator for coin_id, coin in coins.items() if coin.validator}
        for ref in transaction.payment[1:]:
            self._merge(ref.id, gas_coin)
        self.balances[gas_coin] -= transaction.budget

    @property
    def storage(self) -> int:
        """The storage cost of all remaining coins, in nanos."""
        return _STORAGE_NANOS * sum(owner is not None for owner in self.owners.values())

    def run(self) -> None:
        """Run all commands. Raises Refused at the first failure."""
        for position, command in enumerate(self._transaction.commands):
            try:
                self._results.append(self._run_command(command))
            except Refused as refused:
                raise Refused(f"{refused} in command {position}") from refused
        for index, result in enumerate(self._results):
            for position, coin_id in enumerate(result):
                if self.owners[coin_id] == "":
                    raise Refused(
                        f"UnusedValueWithoutDrop {{ result_idx: {index}, secondary_idx: {position} }}"
                    )

    def _run_command(self, command: Document) -> tuple[str, ...]:
        """Run one command and return the new coins."""
        ((kind, parts),) = command.items()
        if kind == "TransferObjects":
            recipient = "0x" + self._pure(parts[1], 32).hex()
            for argument in parts[0]:
                coin_id = self._coin(argument)
                self.owners[coin_id] = recipient
                self._consumed.add(coin_id)
            return ()
        if kind == "MoveCall":
            self._stake(parts["arguments"])
            return ()
        coin = self._coin(parts[0])
        if kind == "MergeCoins":
            for argument in parts[1]:
                self._merge(self._coin(argument), coin)
            return ()
        amounts = (int.from_bytes(self._pure(argument, 8), "little") for argument in parts[1])
        return tuple(self._split(coin, amount) for amount in amounts)

    def _stake(self, arguments: Any) -> None:
        if len(arguments) != _STAKE_ARGUMENTS:
            raise Refused("ArityMismatch")
        coin = self._coin(arguments[1])
        stake = self._split(coin, 0)
        self._merge(coin, stake)
        self.owners[stake] = self._transaction.sender
        self.validators[stake] = "0x" + self._pure(arguments[2], 32).hex()

    def _merge(self, source: str, target: str) -> None:
        if source in (target, self._gas_coin):
            raise Refused("CommandArgumentError { arg_idx: 1, kind: InvalidValueUsage }")
        self.balances[target] += self.balances[source]
        self.balances[source] = 0
        self.owners[source] = None
        self._consumed.add(source)

    def _split(self, coin: str, amount: int) -> str:
        if self.balances[coin] < amount:
            raise Refused("InsufficientCoinBalance")
        name = f"{self._transaction.digest}/{len(self.balances)}".encode()
        new = "0x" + hashlib.blake2b(name, digest_size=32).hexdigest()
        self.balances[coin] -= amount
        self.balances[new] = amount
        self.owners[new] = ""
        return new

    def _coin(self, argument: Any) -> str:
        """Resolve an argument to a coin. Raises Refused if it is not a coin or was already consumed."""
        found: str | Input = self._gas_coin
        try:
            match argument:
                case {"Input": position}:
                    found = self._transaction.inputs[position]
                case {"Result": position}:
                    found = self._results[position][0]
                case {"NestedResult": (position, part)}:
                    found = self._results[position][part]
        except IndexError as error:
            raise Refused("CommandArgumentError { arg_idx: 0, kind: IndexOutOfBounds }") from error
        coin_id = found.id if isinstance(found, ObjectRef) else found
        if not isinstance(coin_id, str) or coin_id in self._consumed:
            raise Refused("CommandArgumentError { arg_idx: 0, kind: InvalidValueUsage }")
        return coin_id

    def _pure(self, argument: Any, size: int) -> bytes:
        """Resolve an argument to a pure input. Raises Refused if it has the wrong size."""
        found = None
        if isinstance(argument, dict) and "Input" in argument:
            found = next(iter(self._transaction.inputs[argument["Input"] :]), None)
        if not isinstance(found, bytes) or len(found) != size:
            raise Refused("CommandArgumentError { arg_idx: 1, kind: InvalidBCSBytes }")
        return found
