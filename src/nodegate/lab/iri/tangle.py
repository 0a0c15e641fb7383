"""The ledger that all IRI nodes of a lab share: milestones, transactions, balances. Pure: time is passed in.

Simplifications: broadcasts arrive instantly unless a node is late or frozen, signatures and proof of work
are not checked, and a milestone approves the previous one and the oldest tip that keeps all balances non-negative.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from nodegate.lab.chain import Chain
from nodegate.lab.iri import transaction
from nodegate.lab.iri.transaction import GENESIS, SUPPLY, Transaction, fake_trytes
from nodegate.model import Instant

RETAINED_TRANSACTIONS: Final = 20_000
"""The maximum number of stored transactions, about 60 MB. Older ones are pruned, as by a real node's snapshot."""
FIRST_INDEX: Final = 1_500_000  # the mainnet index when IRI 1.8 was current
# Milestones issued before the lab starts, so that old references and lag are possible from the start.
HISTORY_MILESTONES: Final = 30
OLD_REFERENCE: Final = "GFCCGTGSUEVBZYFK9QNAHOVHXUMEATUFLGBZLDKMOGWCXVUZDVEJVCLLCJJ9NQOIMOLMUMFMGZSI99999"
"""The old reference that stalled public nodes in January 2018. Every lab treats it as a very old transaction."""


@dataclass(slots=True)
class _Gossip:
    """The nodes to which clients sent a transaction, and the time of its first broadcast."""

    holders: set[str] = field(default_factory=set)
    broadcast_at: Instant | None = None


class Tangle(Chain):
    """The tangle that all IRI nodes share. Only `extend` (a milestone) and `add` (a transaction) change it."""

    def __init__(self, *, seed: str, now: Instant, step: float = 2.0) -> None:
        """A tangle with `HISTORY_MILESTONES` milestones, `step` seconds apart, the last issued at `now`."""
        super().__init__(seed=seed, now=now, history=0, first=FIRST_INDEX - HISTORY_MILESTONES + 1)
        self.coordinator = fake_trytes(f"{seed}/coordinator")
        self.treasury = fake_trytes(f"{seed}/treasury")
        """The address that holds all iotas at first."""
        self._transactions: dict[str, Transaction] = {GENESIS.hash: GENESIS}
        self.confirmed: dict[str, int] = {GENESIS.hash: FIRST_INDEX - HISTORY_MILESTONES}
        """Index of the milestone that confirmed a transaction, by hash."""
        self._approvers: defaultdict[str, list[str]] = defaultdict(list)
        self._by_field: defaultdict[tuple[str, str], dict[str, None]] = defaultdict(dict)
        self.tips: dict[str, None] = {}
        """Transactions that nothing approves yet, oldest first."""
        self.missing: dict[str, None] = {}
        """Unknown transactions that stored ones approve."""
        self._gossip: dict[str, _Gossip] = {}
        """Each transaction's propagation state, by hash. A transaction without an entry is known to all nodes."""
        self._ledger: defaultdict[str, list[tuple[int, int]]] = defaultdict(list)
        self._ledger[self.treasury].append((0, SUPPLY))
        self.spent: set[str] = set()
        """Addresses that a stored transaction spends from, confirmed or pending."""
        self._pruned: dict[str, None] = {}
        self._milestones: dict[int, str] = {}
        """Milestone hashes, by index."""
        for back in range(HISTORY_MILESTONES, 0, -1):
            self.extend(Instant(now - (back - 1) * step))

    # --- milestones ---

    def extend(self, now: Instant) -> int:
        """Issue the coordinator's next milestone, which confirms what it approves; returns its index."""
        index = super().extend(now)
        previous = self._milestones.get(index - 1, GENESIS.hash)
        tips = (tip for tip in self.tips if tip != previous and self._is_broadcast(tip, now))
        chosen = next((tip for tip in tips if self.is_consistent([tip])), previous)
        issued = transaction.parse(
            transaction.milestone(
                coordinator=self.coordinator,
                index=index,
                trunk=previous,
                branch=chosen,
                bundle=fake_trytes(f"{self.seed}/milestone/{index}"),
                seconds=int(now),
            )
        )
        self._store(issued)
        self._confirm(issued.hash, index)
        self._milestones[index] = issued.hash
        self._milestones.pop(self.snapshot, None)
        self._prune()
        return index

    @property
    def snapshot(self) -> int:
        """The snapshot index: the milestone before the oldest retained one."""
        return self.first - 1

    def hash_of(self, height: int) -> str:
        """The hash of milestone `height`. A pruned or future milestone gets a made-up hash."""
        return self._milestones.get(height) or fake_trytes(f"{self.seed}/unknown/{height}")

    # --- transactions ---

    def add(self, trytes: str, holder: str | None = None, broadcast_at: Instant | None = None) -> Transaction:
        """Store a transaction (2673 trytes) on the node `holder`, or on all nodes; idempotent. With `broadcast_at` the
        holder passes it on to the others."""
        new = transaction.parse(trytes)
        if new.hash not in self._transactions:
            self._store(new)
            self._gossip[new.hash] = _Gossip()
        if holder is None:
            self._gossip.pop(new.hash, None)
        elif (gossip := self._gossip.get(new.hash)) is not None:
            gossip.holders.add(holder)
            if gossip.broadcast_at is None:
                gossip.broadcast_at = broadcast_at
        return new

    def get(self, name: str) -> Transaction | None:
        """The transaction with hash `name`; None if no node has it."""
        return self._transactions.get(name)

    def has_reached(self, name: str, node: str, received_until: Instant) -> bool:
        """True if a transaction was sent to `node`, or was broadcast by the time `received_until`."""
        return self._is_broadcast(name, received_until) or node in self._gossip[name].holders

    def _is_broadcast(self, name: str, until: Instant) -> bool:
        gossip = self._gossip.get(name)
        return gossip is None or (gossip.broadcast_at is not None and gossip.broadcast_at <= until)

    def age_of(self, name: str) -> int | None:
        """The index of the milestone that confirmed the transaction with hash `name`.

        Returns 0 if the transaction is unconfirmed, 1 (very old) if it is pruned, and None if it is unknown."""
        if name == OLD_REFERENCE or name in self._pruned:
            return 1
        if name in self._transactions:
            return self.confirmed.get(name, 0)
        return None

    def find(self, kind: str, values: Iterable[str]) -> set[str]:
        """Hashes of the transactions whose `kind` (`bundle`, `address`, `tag`, `approvee`) is one of `values`."""
        if kind == "approvee":
            return {name for value in values for name in self._approvers.get(value, ())}
        return {name for value in values for name in self._by_field.get((kind, value), ())}

    def pending(self, names: Iterable[str]) -> dict[str, Transaction]:
        """All unconfirmed transactions that `names` approve, directly or not, themselves included."""
        found: dict[str, Transaction] = {}
        todo = list(names)
        while todo:
            name = todo.pop()
            tx = self._transactions.get(name)
            if tx is None or name in found or name in self.confirmed:
                continue
            found[name] = tx
            todo += (tx.trunk, tx.branch)
        return found

    def is_solid(self, name: str) -> bool:
        """True if the transaction's past cone is known, down to confirmed transactions."""
        cone = self.pending([name])
        if name not in cone:
            return name in self._transactions
        return all(
            approved in self._transactions or approved in self._pruned
            for tx in cone.values()
            for approved in (tx.trunk, tx.branch)
        )

    # --- balances ---

    def balance(self, address: str, index: float = math.inf) -> int:
        """Iotas at `address` as of milestone `index`, or now."""
        return sum(change for at, change in self._ledger.get(address, ()) if at <= index)

    def bundle_of(self, tail: Transaction) -> list[Transaction]:
        """The tail's whole bundle in order, or an empty list when it is not complete or does not add up."""
        found = [tail]
        while found[-1].current_index < tail.last_index:
            tx = self._transactions.get(found[-1].trunk)
            index = found[-1].current_index + 1
            if tx is None or (tx.bundle, tx.current_index) != (tail.bundle, index):
                return []
            found.append(tx)
        if tail.current_index == 0 and sum(part.value for part in found) == 0:
            return found
        return []

    def is_consistent(self, names: Iterable[str]) -> bool:
        """True if confirming `names` and their past cone leaves all bundles complete and balances non-negative."""
        changes = self.changes(names)
        return changes is not None and all(
            self.balance(address) + change >= 0 for address, change in changes.items()
        )

    def changes(self, names: Iterable[str]) -> Mapping[str, int] | None:
        """The balance changes, by address, if the transactions `names` and all that they approve were confirmed.

        None if one of their bundles is incomplete."""
        changes: Counter[str] = Counter()
        for tx in self.pending(names).values():
            if tx.current_index == 0:
                if not (parts := self.bundle_of(tx)):
                    return None
                for part in parts:
                    if part.value:
                        changes[part.address] += part.value
        return changes

    # --- writing ---

    def _store(self, new: Transaction) -> None:
        self._transactions[new.hash] = new
        self.missing.pop(new.hash, None)
        for kind, value in _index_keys(new):
            self._by_field[kind, value][new.hash] = None
        for approved in {new.trunk, new.branch}:
            self._approvers[approved].append(new.hash)
            self.tips.pop(approved, None)
            if approved not in self._transactions and approved not in self._pruned:
                self.missing[approved] = None
        if not self._approvers.get(new.hash):
            self.tips[new.hash] = None
        if new.value < 0:
            self.spent.add(new.address)

    def _confirm(self, name: str, index: int) -> None:
        for address, change in (self.changes([name]) or {}).items():
            self._ledger[address].append((index, change))
        for confirmed in self.pending([name]):
            self.confirmed[confirmed] = index

    def _prune(self) -> None:
        """Prune the oldest transactions beyond the limit, confirmed or not, to bound memory."""
        while len(self._pruned) > RETAINED_TRANSACTIONS:
            del self._pruned[next(iter(self._pruned))]
        while len(self._transactions) > RETAINED_TRANSACTIONS:
            name = next(key for key in self._transactions if key != GENESIS.hash)
            old = self._transactions.pop(name)
            self._pruned[name] = None
            self._gossip.pop(name, None)
            self.confirmed.pop(name, None)
            self.tips.pop(name, None)
            for approved in {old.trunk, old.branch}:
                self._approvers[approved] = [kept for kept in self._approvers[approved] if kept != name]
                if not self._approvers[approved]:
                    del self._approvers[approved]
                    self.missing.pop(approved, None)
            for key in _index_keys(old):
                self._by_field[key].pop(name, None)
                if not self._by_field[key]:
                    del self._by_field[key]

    def __repr__(self) -> str:
        newest = max(self._milestones)
        transactions = len(self._transactions)
        return f"<Tangle milestone={newest} transactions={transactions} tips={len(self.tips)}>"


def _index_keys(tx: Transaction) -> tuple[tuple[str, str], ...]:
    return (
        ("bundle", tx.bundle),
        ("address", tx.address),
        ("tag", tx.tag),
        ("obsolete tag", tx.obsolete_tag),
    )
