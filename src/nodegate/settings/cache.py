"""`[cache]`: the persistent cache of finalized data."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, SecretStr

from nodegate.settings.checks import Section

_SCHEMES = ("redis", "rediss", "valkey", "valkeys")


def _checked_server(url: SecretStr) -> SecretStr:
    """Validate the cache server's URL. The error does not quote the URL, which may contain a password."""
    try:
        parts = urlsplit(url.get_secret_value())
        database = parts.path.removeprefix("/")
        if parts.scheme in _SCHEMES and parts.hostname and parts.port != 0 and (database or "0").isdecimal():
            return url
    except ValueError:
        pass
    raise ValueError(
        "must be a URL such as redis://:PASSWORD@cache.example.org:6379/0, or rediss://… for TLS"
    )


class CacheSettings(Section):
    """Storage of the [persistent cache](guides/caching.md), which holds finalized data. The in-memory response cache
    is configured in the [policy](reference/policy-keys.md#cache)."""

    enabled: bool = True
    """Cache finalized data, and keep it across restarts."""
    max_size_mb: int = Field(1024, ge=1, le=100_000_000)
    """Size limit in MiB, after compression. The least recently used entries are evicted first."""
    url: Annotated[SecretStr, AfterValidator(_checked_server)] | None = None
    """Valkey or Redis 7 server that several gateways share, as `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`, or
    `rediss://…` for TLS. If unset, the cache is a file in the state directory."""
    trust_single_node: bool = False
    """Store a node's result even if no second node can confirm it, as in a pool of one node or of providers. A wrong
    result is then served until a recheck finds it. If false, such pools store only blocks."""
    combine_log_ranges: bool = False
    """Answer an `eth_getLogs` call from cached results for other block ranges, and fetch only the missing blocks. Logs
    can then be lost if nodes truncate their responses without an error. If false, only a call for the same range is a
    hit."""
