"""The names that internal headers had up to release 0.4.0. Delete this module, and what imports it, once upgrades from
that release need no longer be seamless.

HAProxy's old workers outlive an upgrade or a rollback, and so does the old relay for a few seconds. Therefore:

- HAProxy and the relay accept both names.
- HAProxy also sends the former names without which the old relay fails a request.
- The relay sends the former names while old workers are running (`nodegate.relay.compat`).
"""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.haproxy.contract import headers

FORMER_NAMES = {
    headers.ACCOUNT: "x-nodegate-who",
    headers.ANNOUNCED: "x-nodegate-told",
    headers.CACHED_CALLS: "x-nodegate-divided",
    headers.CLIENT_NETWORK: "x-nodegate-who",
    headers.DECISION: "x-nodegate-verdict",
    headers.HISTORY_RETRY: "x-nodegate-older",
    headers.SUBSCRIPTION_LIMIT: "x-nodegate-most",
}

_REQUIRED_BY_OLD_RELAY = (headers.CLIENT_NETWORK, headers.SUBSCRIPTION_LIMIT)


def names_of(header: str) -> tuple[str, str]:
    """The former name of a renamed header, and the current one."""
    return FORMER_NAMES[header], header


def value_of(fields: Mapping[str, str], header: str) -> str:
    """The value of a renamed header under either name; empty if it is absent."""
    return fields.get(header) or fields.get(FORMER_NAMES[header], "")


def for_any_relay(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the headers in `fields`, plus copies under the former names that a relay of release 0.4.0 requires."""
    copies = {FORMER_NAMES[name]: fields[name] for name in _REQUIRED_BY_OLD_RELAY if name in fields}
    return {**fields, **copies}
