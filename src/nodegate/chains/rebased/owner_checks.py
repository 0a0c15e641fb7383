"""The requests that test an IOTA Rebased node's owner index; see `data_checks.owner_indexes`.

A witness is another node, which supplies the objects that the tested node should list. The argument `first` is always
the digest of the oldest transaction in the tested node's indexes.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final

from nodegate.chains.rebased import check_reads as reads
from nodegate.chains.rebased.check_reads import Age, call, items, listing_of, object_of, results
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_hash
from nodegate.model import Reading

MAX_OWNERS: Final = 3
OBJECTS_PER_OWNER: Final = 8
MAX_DATED: Final = 12
"""The most transactions whose age is looked up in one test of a node's owner index, to find objects that are old
enough."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldObject:
    """An object that the tested node should list for its `owner`. `is_proof` is True if only a complete owner index can
    list it."""

    id: str
    version: int
    owner: str
    is_proof: bool


def old_owners(reading: Reading, first: str, skipped: int) -> Conversation[list[str]]:
    """Ask a reference node for accounts that are likely to own old objects, with which to test another node's index.

    - `reading`: the reference node's last probe result.
    - `first`: the oldest transaction that the tested node has indexed. The accounts were active before it or, if the
      reference node does not reach back that far, in the older half of its history.
    - `skipped`: the number of checkpoint ranges to skip, because earlier tests have found nothing in them.
    """
    (start,) = yield from reads.ages(first)
    lowest = reading.first_block or 0
    offset = skipped * reads.WINDOW_CHECKPOINTS
    if start.checkpoint is not None and start.checkpoint > lowest:
        latest = start.checkpoint - 1 - offset % (start.checkpoint - lowest)
    else:
        # Start in the middle of the reference node's history, because it may have pruned its oldest checkpoints by now.
        latest = max(lowest, (lowest + (reading.height or 0)) // 2 - offset)
    owners = yield from _owners_until(max(lowest, latest - reads.INDEX_MARGIN))
    if not owners:
        owners = yield from _owners_until(latest)
    if not owners:
        # The searched checkpoints have no user transactions. Try the senders of events, whose index can reach further
        # back.
        cursor = {"txDigest": first, "eventSeq": "0"}
        (page,) = yield from results(call("iotax_queryEvents", {"All": []}, cursor, reads.MAX_PAGE, True))
        owners = [sender for each in items(page, "data") if (sender := reads.address_of(dig(each, "sender")))]
    return [each for each in dict.fromkeys(owners) if each != reads.ZERO_ADDRESS][:MAX_OWNERS]


def _owners_until(height: int) -> Conversation[list[str]]:
    """Return the owners of objects that were written in the `WINDOW_CHECKPOINTS` checkpoints up to `height`. Owners of
    newly created objects come first, because they are more likely to have left them unchanged."""
    effects = [each for _, each in (yield from reads.effects_until(height))]
    entries = (entry for part in ("created", "mutated") for each in effects for entry in items(each, part))
    return [each.owner for each in map(object_of, entries) if each is not None and each.owner]


def old_objects(reading: Reading, first: str, owners: Sequence[str]) -> Conversation[set[OldObject]]:
    """Ask a reference node for old objects of the `owners` and of the zero address, which the tested node should list
    too.

    `first` is the oldest transaction that the tested node has indexed; objects that have changed since are left out.
    `reading` is the reference node's last probe result.
    """
    owners = [*owners, reads.ZERO_ADDRESS]
    # Requesting the storage rebate makes the witness read the objects themselves, not just its index, which may be
    # outdated.
    query = {"options": {"showPreviousTransaction": True, "showOwner": True, "showStorageRebate": True}}
    pages = yield from results(
        *(call("iotax_getOwnedObjects", each, query, None, OBJECTS_PER_OWNER) for each in owners)
    )
    entries = [
        (found, owner, optional_hash(dig(entry, "data", "previousTransaction")))
        for owner, page in zip(owners, pages, strict=True)
        for entry in items(page, "data")[:OBJECTS_PER_OWNER]
        if (found := object_of(entry)) and (found.owner == owner or dig(entry, "data", "owner") is None)
    ]
    entries.sort(key=lambda each: each[0].version)  # low versions tend to be old
    digests = list(dict.fromkeys(digest for _, _, digest in entries if digest))[:MAX_DATED]
    start, *dated = yield from reads.ages(first, *digests)
    ages = dict(zip(digests, dated, strict=True))
    objects = set()
    for found, owner, digest in entries:
        age = ages.get(digest, Age()) if digest else Age(is_gone=True)
        written_by = (reading.first_block or 0) if age.is_gone else age.checkpoint
        if written_by is None or (age.checkpoint and age.checkpoint >= (start.checkpoint or 0)):
            continue
        # Listing an object proves that the index is complete only if the object is clearly older than the index.
        # Genesis objects prove nothing: every new index starts with them, even on a node restored from a snapshot.
        is_proof = age.checkpoint != 0 and written_by + reads.INDEX_MARGIN < (start.checkpoint or 0)
        objects.add(OldObject(id=found.id, version=found.version, owner=owner, is_proof=is_proof))
    return objects


def listed(objects: Collection[OldObject]) -> Conversation[dict[OldObject, bool]]:
    """Ask the tested node whether it lists each object. An object is left out if the responses are inconclusive."""
    owners = sorted({each.owner for each in objects})
    pages = yield from results(*map(reads.owned_objects, owners))
    listings = dict(zip(owners, map(listing_of, pages), strict=True))
    found = {}
    missing = []
    for each in sorted(objects, key=lambda each: (each.id, each.owner)):
        if (listing := listings[each.owner]) is None:
            continue
        entry = listing.objects.get(each.id)
        if listing.omits(each.id) or (entry is not None and entry.version < each.version):
            missing.append(each)
        elif entry is not None and entry.version == each.version:
            found[each] = True
    # Look up the missing objects before counting them against the node. It may be ahead of the reference node, and know
    # that they have just changed owners.
    missing = missing[:OBJECTS_PER_OWNER]
    current = yield from results(*(call("iota_getObject", each.id) for each in missing))
    return found | {
        each: False for each, own in zip(missing, current, strict=True) if _knows_no_change(each, own)
    }


def _knows_no_change(old: OldObject, response: Any) -> bool:
    if (current := object_of(response)) is not None:
        return current.version <= old.version
    return bool(dig(response, "error", "code") == "notExists")
