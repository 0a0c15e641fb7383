"""Spot checks of the objects on IOTA Rebased nodes, which return only their latest state.

Versions take the place of heights. If a transaction has left a coin at version 7, every node that has its checkpoint
must return that version or a later one, and all nodes with one version must agree on its content. An object that a node
does not find proves nothing, because it may have been deleted since.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nodegate.chains.rebased.check_reads import INDEX_MARGIN, Listing, ObjectVersion
from nodegate.chains.rebased.state_checks import StateReport, StateSample, Write
from nodegate.health.consensus.votes import Electorate, Result, short_hash
from nodegate.health.formats import format_number
from nodegate.model import Check, Mismatch


class _Fault(NamedTuple):
    """An error in a node's response to one state read."""

    text: str
    may_be_late: bool = False
    """True if two of the node's responses contradict each other, such as a balance and the sum of its coins. A
    transaction between the two reads can explain that, so the node is ejected only if the identical error persists."""


_Findings = dict[str, _Fault | None]
"""One node's results by the name of each state read: an error, or None if correct. Inconclusive reads are absent."""


def compare(
    sample: StateSample, reports: Mapping[str, StateReport], electorate: Electorate
) -> Iterator[Result]:
    """Check that each node returns the sampled objects at least at the versions that known transactions wrote, and
    yield the conclusive results.

    A wrong response counts only if other nodes get the same read right. For a trusted node, one of those must be
    trusted too.
    """
    trust = electorate.trust
    amounts = _agreed_amounts(reports, electorate)
    findings = {name: _findings(sample, report, amounts) for name, report in reports.items()}
    passed: dict[str, list[str]] = {}
    for name, by_read in findings.items():
        for read, fault in by_read.items():
            if fault is None:
                passed.setdefault(read, []).append(name)
    confirmed = {read for read, names in passed.items() if trust.confirms(names)}
    trusted = {read for read, names in passed.items() if any(map(trust.is_trusted, names))}
    for name, by_read in findings.items():
        binding = trusted if trust.is_trusted(name) else confirmed
        result = Result(name, Check.STATE, sample.height)
        if faults := [fault for read, fault in by_read.items() if fault and read in binding]:
            text, may_be_late = min(faults, key=lambda each: each.may_be_late)
            yield result._replace(
                mismatch=Mismatch(check=Check.STATE, text=text),
                expected=text if may_be_late else None,
                may_be_late=may_be_late,
            )
        elif by_read and not any(by_read.values()):
            yield result


def _coins_of(report: StateReport) -> list[ObjectVersion]:
    listed = report.coins.objects.values() if report.coins else ()
    return [each for each in (*report.objects.values(), *listed) if each.amount is not None]


def _agreed_amounts(reports: Mapping[str, StateReport], electorate: Electorate) -> dict[tuple[str, int], int]:
    """Return the amount that a majority of the nodes reports for each (coin id, version). Coins without a majority are
    omitted."""
    claims: dict[tuple[str, int], dict[str, str]] = {}
    for name, report in reports.items():
        for coin in _coins_of(report):
            claims.setdefault((coin.id, coin.version), {})[name] = str(coin.amount)
    return {key: int(winner) for key, values in claims.items() if (winner := electorate.elect(values))}


def _findings(sample: StateSample, report: StateReport, amounts: Mapping[tuple[str, int], int]) -> _Findings:
    found: _Findings = {}
    for write in sample.writes:
        if own := report.objects.get(write.object.id):
            found[own.id] = _version_fault(own, write, f"object {short_hash(own.id)}")
    if sample.coin is None:
        return found
    for coin in _coins_of(report):
        if (agreed := amounts.get((coin.id, coin.version))) is not None:
            found["amounts"] = found.get("amounts") or _amount_fault(coin, agreed)
    owner = short_hash(sample.coin.object.owner or "")
    # Require the node to list the sampled coin only if its indexes began before the coin was written. A node that was
    # restored from a snapshot has not indexed earlier writes: it omits those objects, or lists their genesis versions.
    is_indexed = report.indexed_by is not None and report.indexed_by + INDEX_MARGIN < sample.coin.checkpoint
    for read, listing in (("coins", report.coins), ("objects", report.owned)):
        if listing is not None and (is_indexed or listing.has(sample.coin.object)):
            found[read] = _listing_fault(listing, sample.coin, report, f"the {read} of {owner}")
    if report.balance is not None and report.coin_total is not None:
        found["balance"] = _balance_fault(report.balance, report.coin_total, owner)
    return found


def _version_fault(own: ObjectVersion, write: Write, subject: str) -> _Fault | None:
    written = write.object
    source = f"checkpoint {format_number(write.checkpoint)}"
    if own.version < written.version:
        return _Fault(
            f"stale state: {subject} has version {own.version}, but {source} wrote {written.version}"
        )
    if own.version == written.version and (
        own.digest != written.digest or own.owner not in {None, written.owner}
    ):
        return _Fault(f"wrong state: version {own.version} of {subject} is not what {source} wrote")
    return None


def _amount_fault(coin: ObjectVersion, agreed: int) -> _Fault | None:
    if coin.amount == agreed:
        return None
    subject = f"version {coin.version} of coin {short_hash(coin.id)}"
    return _Fault(f"wrong state: {subject} holds {coin.amount}, but {agreed} on other nodes")


def _listing_fault(listing: Listing, write: Write, report: StateReport, subject: str) -> _Fault | None:
    coin = write.object
    if own := listing.objects.get(coin.id):
        return _version_fault(own, write, f"{short_hash(coin.id)} among {subject}")
    current = report.objects.get(coin.id)
    if listing.omits(coin.id) and current is not None and current.owner == coin.owner:
        text = f"missing state: {subject} lack version {current.version} of {short_hash(coin.id)}"
        return _Fault(text, may_be_late=True)
    return None


def _balance_fault(balance: int, total: int, owner: str) -> _Fault | None:
    if balance == total:
        return None
    return _Fault(
        f"wrong state: the balance of {owner} is {balance}, but its coins hold {total}", may_be_late=True
    )
