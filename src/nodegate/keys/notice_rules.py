"""What the operator must know about an API key: that a quota is nearly or fully used, or that it expires soon. Pure."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator, Mapping
from datetime import date, timedelta
from hashlib import blake2b
from typing import Literal, NamedTuple

from nodegate.base.text.formats import iso, span
from nodegate.keys.definitions import QUOTA_WARNING, KeyRecord, day_of
from nodegate.keys.views.keys import Quota, quotas_of
from nodegate.model import Instant
from nodegate.model.api_keys import POOL_KEY_PREFIX, CallTotals

EXPIRY_WARNINGS = (86_400, 7 * 86_400)
"""Seconds before an API key's expiry at which the operator is warned, in ascending order."""

NoticeKind = Literal["key-quota-warning", "key-quota-exhausted", "key-expiring"]


class KeyNotice(NamedTuple):
    """A notification to the operator about an API key's quota or expiry."""

    kind: NoticeKind
    key: str
    mark: str
    """A short id of the notice, which is stored so that the notice is sent only once."""
    obsolete_on: date
    """The day from which the notice cannot be due any more, so that its id can be forgotten."""
    text: str
    data: Mapping[str, object]


def due_notices(key: KeyRecord, totals: CallTotals, now: float) -> Iterator[KeyNotice]:
    """Yield the quota and expiry notices that apply to an API key now, whether sent already or not. A notice's id
    includes the quota's size or the expiry time, so the operator is notified again after changing either."""
    if key.state(now) != "active":
        return
    for quota in quotas_of(key.settings, totals):
        if quota.share < QUOTA_WARNING:
            continue
        yield _quota_notice("key-quota-warning", key, quota, now)
        if _is_used_up(quota, totals):
            yield _quota_notice("key-quota-exhausted", key, quota, now)
    # A key that `nodegate join` issues has a temporary expiry while that command runs, which needs no warning.
    if key.name.startswith(POOL_KEY_PREFIX):
        return
    if expires := key.enforced.expires:
        lead = next((seconds for seconds in EXPIRY_WARNINGS if expires - now <= seconds), None)
        if lead is not None:
            yield _expiry_notice(key, lead, now)


def _is_used_up(quota: Quota, totals: CallTotals) -> bool:
    """True if an API key's quota counts as exhausted: less is left than the key's average call costs. A quota in
    compute units may never reach exactly zero, because a call that costs more than the remainder is refused."""
    calls = totals.day if quota.period == "day" else totals.month
    return (quota.limit - quota.used) * calls < quota.used


def _quota_notice(kind: NoticeKind, key: KeyRecord, quota: Quota, now: float) -> KeyNotice:
    renews_on = quota.renews_on(day_of(now))
    share = QUOTA_WARNING if kind == "key-quota-warning" else 1
    text = (
        f"the API key {key.name} has reached {share:.0%} of its quota: "
        f"{quota.used:,} of {quota.limit:,} {quota.label}; it renews on {renews_on}"
    )
    mark = _mark(kind, key.name, quota.measure, quota.period, quota.limit, renews_on)
    data = {**quota._asdict(), "renews_on": renews_on.isoformat(), "plan": key.settings.plan}
    return KeyNotice(kind, key.name, mark, renews_on, text, data)


def _expiry_notice(key: KeyRecord, lead: int, now: float) -> KeyNotice:
    expires = Instant(key.enforced.expires)
    text = f"the API key {key.name} expires in {span(expires - now)}, at {iso(expires)}"
    mark = _mark("key-expiring", key.name, expires, lead)
    obsolete_on = day_of(expires) + timedelta(1)
    return KeyNotice("key-expiring", key.name, mark, obsolete_on, text, {"expires_at": iso(expires)})


def _mark(*parts: object) -> str:
    """Hash `parts` into the id under which a notice about an API key is remembered as sent. The id has only eight
    characters, because the ids for all API keys are stored together in one entry."""
    return b64encode(blake2b(" ".join(map(str, parts)).encode(), digest_size=6).digest()).decode()
