"""The requests of a spot check of IOTA Rebased's state; see `data_checks.object_state`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from nodegate.chains.rebased import check_reads as reads
from nodegate.chains.rebased.check_reads import call, items, listing_of, object_of, objects_of, results
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_quantity
from nodegate.model import INDEXES_FEATURE, Reading

CLOCK: Final = f"0x{6:064x}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Write:
    """The version of an `object` that a transaction in `checkpoint` has written."""

    object: reads.ObjectVersion
    checkpoint: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StateSample:
    """The objects on which a pool's nodes are compared, with the versions that they had by the checkpoint `height`.
    `clock` is the chain's clock object, and `coin` is a coin that has recently paid for gas."""

    height: int
    clock: Write | None = None
    coin: Write | None = None

    @property
    def writes(self) -> list[Write]:
        return [each for each in (self.clock, self.coin) if each is not None]


@dataclass(frozen=True, slots=True, kw_only=True)
class StateReport:
    """One node's responses to a comparison of object state, which samples the chain's clock and one coin.

    - `objects`: the node's current versions of the sampled objects, by id.
    - `coins`, `owned`, `balance`: the coins, objects and balance that it reports for the coin's owner. `balance` is
      None if the coins changed while they were read.
    - `indexed_by`: a checkpoint at or before which its indexes begin. Set only if they lack the sampled coin.
    """

    objects: Mapping[str, reads.ObjectVersion] = field(default_factory=dict)
    coins: reads.Listing | None = None
    owned: reads.Listing | None = None
    balance: int | None = None
    indexed_by: int | None = None

    @property
    def coin_total(self) -> int | None:
        """The sum of the owner's coins; None unless all are listed."""
        if self.coins is None or not self.coins.is_complete:
            return None
        return sum(each.amount or 0 for each in self.coins.objects.values())


def sample(height: int) -> Conversation[StateSample | None]:
    """Ask a node for objects to compare nodes on: the clock and a gas coin, as written shortly before or in the
    checkpoint `height`. All correct nodes yield the same choice. Return None if neither is found."""
    clocks = []
    coins = []
    for checkpoint, effects in (yield from reads.effects_until(height)):
        if clock := objects_of(items(effects, "mutated")).get(CLOCK):
            clocks.append(Write(object=clock, checkpoint=checkpoint))
        if (gas := object_of(dig(effects, "gasObject"))) and gas.owner:
            coins.append(Write(object=gas, checkpoint=checkpoint))
    # The least busy owner's coins are the most likely to stay the same while they are read.
    payments = Counter(each.object.owner for each in coins)
    coin = min(coins, key=lambda each: payments[each.object.owner], default=None)
    found = StateSample(height=height, clock=next(iter(clocks), None), coin=coin)
    return found if found.writes else None


def report(reading: Reading, wanted: StateSample) -> Conversation[StateReport]:
    """Ask a node for its current versions of the `wanted` objects. If its last probe result `reading` shows that it has
    indexes, also ask for the coins, objects and balance of the sampled coin's owner."""
    ids = [each.object.id for each in wanted.writes]
    get_objects = call("iota_multiGetObjects", ids, {"showOwner": True, "showContent": True})
    coin = wanted.coin.object if wanted.coin else None
    if coin is None or coin.owner is None or INDEXES_FEATURE not in (reading.features or ()):
        (objects,) = yield from results(get_objects)
        return StateReport(objects=objects_of(items(objects)))
    get_coins = call("iotax_getCoins", coin.owner, None, None, reads.MAX_PAGE)
    before, owned = yield from results(get_coins, reads.owned_objects(coin.owner))
    balance, objects = yield from results(call("iotax_getBalance", coin.owner), get_objects)
    found = StateReport(
        objects=objects_of(items(objects)),
        coins=listing_of(before),
        owned=listing_of(owned),
        balance=optional_quantity(dig(balance, "totalBalance")),
    )
    if found.balance is not None and found.coin_total not in {None, found.balance}:
        (after,) = yield from results(get_coins)
        if after != before:  # a transaction between the reads explains the mismatch
            found = replace(found, balance=None)
    if all(each is None or each.has(coin) for each in (found.coins, found.owned)):
        return found
    # The node may have been restored from a snapshot since its last probe, so check again where its indexes begin.
    if (first := (yield from reads.first_indexed())) is None:
        return found
    (age,) = yield from reads.ages(first)
    return replace(found, indexed_by=(reading.first_block or None) if age.is_gone else age.checkpoint)
