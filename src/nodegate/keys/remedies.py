"""Explains refusals that are caused by a stored API key's own limits, which no change of the policy would lift.
Pure."""

from __future__ import annotations

from typing import NamedTuple

from nodegate.keys.views.keys import KeyRow
from nodegate.model.access_line import AccessLine


class KeyRemedy(NamedTuple):
    """An API key's restriction that refused a request, with its current value, and the command that changes it."""

    limit: str
    advice: str


_LISTS = {
    "key-method": ("methods", "--method"),
    "key-pool": ("pools", "--pool"),
    "key-origin": ("origins", "--origin"),
}
"""For each rule that enforces an API key's allowlist: (the key's setting, the command-line option that changes it)."""

_RATE_LIMITS = {
    "budget-10s": ("per_10s", "units in 10 s"),
    "budget-1m": ("per_1m", "units in 1 min"),
    "address-10s": ("address_per_10s", "units in 10 s for each address"),
    "address-1m": ("address_per_1m", "units in 1 min for each address"),
}
"""For each rule that enforces a rate limit: (the API key's setting, a description of its unit)."""

_QUOTA_PERIODS = {
    "key-quota-day": ("day",),
    "key-quota-month": ("month",),
    "key-quota-size": ("day", "month"),
}


def key_remedy(line: AccessLine, key: KeyRow) -> KeyRemedy | None:
    """Explain which setting of an API key refused a request, and how to change it. Return None if none of them did."""
    rule = line.rule
    if rule in _LISTS:
        return _allowlist(key, *_LISTS[rule])
    if rule in _RATE_LIMITS:
        return _rate_limit(key, *_RATE_LIMITS[rule])
    if rule in _QUOTA_PERIODS:
        return _quota(key, _QUOTA_PERIODS[rule], is_exhausted=rule != "key-quota-size")
    if rule == "cost-over-limit":
        return _smallest_rate_limit(key)
    if rule == "method-restricted":
        return KeyRemedy(
            f"{line.method} is a restricted method, which the key {key.name} may call only if it lists it",
            _commands(key, "methods", "--method", "replaces the list"),
        )
    if rule == "key-expired":
        return _expiry(key)
    if rule == "key-revoked":
        return _revocation(key)
    return None


def _allowlist(key: KeyRow, setting: str, option: str) -> KeyRemedy:
    limit = f"the key {key.name} is no longer limited to certain {setting}"
    if allowed := getattr(key, setting):
        limit = f"the key {key.name} is limited to the {setting} {', '.join(allowed)}"
    return KeyRemedy(limit, _commands(key, setting, option, "replaces the list"))


def _rate_limit(key: KeyRow, setting: str, measure: str) -> KeyRemedy:
    if units := getattr(key, setting):
        return KeyRemedy(f"the key {key.name} may spend {units:,} {measure}", _change(key, setting))
    if setting.startswith("address_"):
        limit = f"each address may spend half of the rate limit of the key {key.name}, because it has origins"
    else:
        limit = f"the key {key.name} has no rate limit of its own, so budget.{setting} of the policy applies"
    return KeyRemedy(limit, _commands(key, setting, _option(setting), "sets one for the key"))


def _smallest_rate_limit(key: KeyRow) -> KeyRemedy:
    """Explain the refusal of a single request that costs more compute units than the API key may use in a whole window.
    The explanation names the key's lowest rate limit."""
    limits = [each for each in _RATE_LIMITS.values() if getattr(key, each[0])]
    smallest = min(limits, key=lambda each: getattr(key, each[0]), default=_RATE_LIMITS["budget-10s"])
    limit, advice = _rate_limit(key, *smallest)
    return KeyRemedy(limit, f"the client must send smaller requests, or {advice}")


def _quota(key: KeyRow, periods: tuple[str, ...], *, is_exhausted: bool) -> KeyRemedy | None:
    """Explain a refusal by one of a key's quotas for these periods; None if it has no such quota.

    - `is_exhausted`: True if a quota was used up. The explanation then names the quota with the highest used share.
      False if the request alone exceeds a quota. The explanation then names the smallest quota.
    """
    quotas = [quota for quota in key.quotas if quota.period in periods]
    if not quotas:
        return None
    quota = min(quotas, key=lambda each: each.limit)
    if is_exhausted:
        quota = max(quotas, key=lambda each: each.share)
    return KeyRemedy(
        f"the key {key.name} has used {quota.used:,} of its {quota.limit:,} {quota.label}",
        _change(key, f"{quota.measure}_per_{quota.period}"),
    )


def _expiry(key: KeyRow) -> KeyRemedy:
    if key.state == "expired" and key.expires_at is not None:
        return KeyRemedy(
            f"the key {key.name} expired at {key.expires_at:%Y-%m-%dT%H:%M:%SZ}",
            f"`nodegate keys set {key.name} --expires` extends it",
        )
    return _outdated(key)


def _revocation(key: KeyRow) -> KeyRemedy:
    if key.state == "revoked":
        return KeyRemedy(
            f"the key {key.name} was revoked at {key.revoked_at}",
            f"`nodegate keys rotate {key.name}` activates it again, with a new secret",
        )
    return _outdated(key)


def _outdated(key: KeyRow) -> KeyRemedy:
    return KeyRemedy(
        f"the request had an old secret of the key {key.name}, or the key has changed since",
        f"the client must use the current secret, which ends with {key.ends_with}",
    )


def _change(key: KeyRow, setting: str) -> str:
    return _commands(key, setting, _option(setting), "changes it")


def _option(setting: str) -> str:
    return "--" + setting.removeprefix("calls_").replace("_", "-")


def _commands(key: KeyRow, setting: str, option: str, effect: str) -> str:
    """Name the command that changes a key's setting, and also the command for its plan if the key inherits the
    setting."""
    advice = f"`nodegate keys set {key.name} {option}` {effect}"
    if key.plan is None or setting in key.overrides:
        return advice
    return f"{advice}; `nodegate plans set {key.plan} {option}` does that for all keys of its plan"
