"""Formatting of times, durations, amounts and counts. Every command imports this module, so it avoids importing
`model`, which would slow their start."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import TYPE_CHECKING, overload

if TYPE_CHECKING:
    from nodegate.base.times import Instant, Seconds


def iso(instant: Instant | None) -> str | None:
    """Format a time as ISO 8601 in UTC with milliseconds. Return None if it is missing or out of range, as a timestamp
    that a node reports may be."""
    if instant is None:
        return None
    try:
        moment = datetime.fromtimestamp(instant, UTC)
    except (ValueError, OverflowError, OSError):
        return None
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def plural(count: int, noun: str) -> str:
    """Format a count with its noun: `1 node`, `1,000 nodes`."""
    if count == 1:
        return f"1 {noun}"
    return f"{count:,} {noun}s"


def abridged(names: Sequence[str], limit: int) -> str:
    """List at most `limit` names, and count the others: `a, b and 3 more`."""
    text = ", ".join(names[:limit])
    if len(names) > limit:
        text += f" and {len(names) - limit} more"
    return text


def span(seconds: float) -> str:
    """Format a duration: `0.4 s`, `12 s`, `5 min`, `3 h`, `2 d`. Negative values count as zero."""
    seconds = max(0.0, seconds)
    if seconds < 9.95:
        return f"{seconds:.1f} s"
    if seconds < 100:
        return f"{seconds:.0f} s"
    for limit, unit, name in ((6000, 60, "min"), (172_800, 3600, "h")):
        if seconds < limit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds / 86_400:.0f} d"


def named_chain(chain: str | None, name: str | None) -> str | None:
    """A chain's identity with its name, if it has one: `10 (OP Mainnet)`."""
    return chain if name is None else f"{chain} ({name})"


def money(amount: str | None, currency: str) -> str:
    """Format an amount, such as `1.24 EUR`; small ones keep two significant digits. Empty for None."""
    if amount is None:
        return ""
    exact = Decimal(amount)
    if 0 < exact < Decimal("0.1"):
        rounded = Decimal(f"{exact:.2g}")
        shown = f"{rounded:f}"
    else:
        shown = f"{exact:,.2f}"
    return f"{shown} {currency}".rstrip()


def milliseconds(seconds: Seconds) -> float:
    """Convert to milliseconds, rounded to the microsecond."""
    return round(seconds * 1000, 3)


def age(instant: Instant, now: Instant) -> float:
    """Seconds from `instant` to `now`, never below zero."""
    return round(max(0.0, now - instant), 3)


@overload
def readable(text: str) -> str: ...
@overload
def readable(text: None) -> None: ...
def readable(text: str | None) -> str | None:
    """Make `text` encodable as UTF-8: a node may send a lone surrogate in its JSON."""
    if text is None or text.isascii():
        return text
    return text.encode("utf-8", "replace").decode("utf-8")


RETRY_CAUSES = {
    "failed": "a node gave no response",
    "broken": "a response broke off",
    "invalid": "an invalid response",
    "internal": "an internal error",
    "missing": "a node lacked data",
    "pruned": "a node had pruned the data",
    "unsupported": "a node lacked the method",
    "refused": "a provider's refusal",
    "behind": "a node lagged",
    "older": "a possibly stale response",
    "elsewhere": "a status in retry_statuses or an unsynchronised node",
}
"""For each reason to retry a call, a phrase that completes a message such as "4 retries after …"."""


def retry_cause(reason: str) -> str:
    """Describe a retry's reason in words that follow "after", as in "4 after a node lacked data".

    The bare reason, as in "4 missing", would seem to describe the calls."""
    return RETRY_CAUSES.get(reason, reason)


def owner_text(owner: str, *, on_probation: bool, suspended: bool) -> str:
    if suspended:
        return f"{owner} (suspended)"
    return f"{owner} (on probation)" if on_probation else f"{owner} (established)"


def ownership_text(stated: str | None, effective: str | None) -> str:
    if stated is not None:
        return str(stated)
    return f"{effective or 'unknown'} (not stated)"
