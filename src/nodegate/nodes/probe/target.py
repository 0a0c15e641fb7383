"""What a probe needs in order to reach a node: its address, its pool's connection settings, and the options that
earlier probes have found out."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from urllib.parse import urlsplit

from nodegate.base.files.pem import client_context
from nodegate.base.files.text import UnusableFile
from nodegate.base.net.addresses import has_final_slash, is_address, url_port
from nodegate.base.plugins import unknown_kind_message
from nodegate.errors import Malformed, Unavailable
from nodegate.kinds import adapters, option_faults
from nodegate.kinds.sampling import POSTPONED
from nodegate.model import Instant, Node, Observation, Scalar, Seconds, probe_interval
from nodegate.model.standby import with_standby_quota
from nodegate.model.usage import PROBES_PER_FULL_PROBE
from nodegate.nodes.probe.reuse import ReusableResponses
from nodegate.planner.upstream import at_verified_url, host_header, upstream_of, with_key
from nodegate.ports import Adapter
from nodegate.settings.nodes import KEY
from nodegate.settings.sections import Settings


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """A pool's connection settings: the TLS context (None: system CAs) and the Host header (None: from the URL)."""

    tls: ssl.SSLContext | None = None
    host: str | None = None


@dataclass(frozen=True, slots=True)
class _Loaded:
    """Wraps a Settings object as a cache key that compares by identity. Reloaded settings thus miss the cache, and
    their CA files are read again even if no setting has changed."""

    identity: int
    settings: Settings = field(compare=False)


def upstreams_of(settings: Settings) -> Mapping[str, Upstream]:
    """Return the connection settings (TLS context and Host header) of each pool in `settings`, by pool name.

    Each `tls_ca` file is read only once per Settings object, just as HAProxy reads it once per configuration. Raises
    Unavailable, naming the file, if one cannot be used.
    """
    return _upstreams(_Loaded(id(settings), settings))


@lru_cache(maxsize=2)  # for the active settings, and those that a reload is validating
def _upstreams(loaded: _Loaded) -> Mapping[str, Upstream]:
    pools = loaded.settings.pools
    files = {pool.tls_ca for pool in pools.values()}
    contexts = {file: tls_context(file) for file in files if file is not None}
    return {
        name: Upstream(tls=contexts[pool.tls_ca] if pool.tls_ca else None, host=pool.upstream_host)
        for name, pool in pools.items()
    }


def tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """A TLS context that verifies against the CAs in `ca_file`, or the system's if that is None. Raises Unavailable,
    naming the file."""
    try:
        return client_context(ca_file)
    except UnusableFile as error:
        raise Unavailable(f"{ca_file}: {error}") from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Where and how to send requests to a node's API.

    `literal` is True if `host` is an IP address. `pinned` is a fixed IP address to use instead of resolving `host`.
    `headers` are the extra headers configured for the node. `key` is the API key, which replaces `{key}` in paths.
    """

    scheme: str
    host: str
    port: int
    path: str = field(repr=False)
    host_header: str
    tls: ssl.SSLContext | bool
    literal: bool
    pinned: str | None = None
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    key: str = field(default=KEY, repr=False)
    query: str = field(default="", repr=False)

    @property
    def connect_host(self) -> str:
        """The node's pinned IP address if it has one, or else its host. Connection successes and failures are recorded
        under this name, so a pinned address does not affect other nodes with the same host."""
        return self.pinned or self.host

    @classmethod
    def of(cls, node: Node, upstream: Upstream | None = None) -> Target:
        """Build the target of `node`, with its pool's connection settings from `upstream`. Raises Malformed if the
        node's API key cannot be used."""
        upstream = upstream or Upstream()
        sent = upstream_of(node)
        parts = urlsplit(node.url)
        tls: ssl.SSLContext | bool = False
        if node.tls_verify:
            tls = upstream.tls or True
        host = host_header(node.url)
        if node.key is None and upstream.host:
            host = upstream.host
        return cls(
            scheme=parts.scheme,
            host=parts.hostname or "",
            port=url_port(parts),
            path=sent.path,
            host_header=host,
            tls=tls,
            literal=is_address(parts.hostname or ""),
            pinned=node.address,
            headers=sent.headers,
            key=sent.key,
            query=sent.query,
        )

    def path_of(self, relative: str) -> str:
        """The full path for a request to the node's API. `relative` is empty for the API's base path, and otherwise
        begins with a slash."""
        return self.path.rstrip("/") + relative if relative else self.path

    def at(self, url: str) -> Target:
        """The same node at another of its URLs."""
        parts = urlsplit(url)
        host = parts.hostname or ""
        path, query = with_key(parts, self.key)
        moved = replace(self, scheme=parts.scheme, port=url_port(parts), path=path, query=query)
        if host == self.host:
            return moved
        return replace(moved, host=host, host_header=host_header(url), literal=is_address(host), pinned=None)


LEARNED_OPTIONS_TTL = Seconds(3600.0)
"""Seconds for which options that probes have found out about a node stay valid. They expire because nodes are upgraded
and providers change their plans. For a rarely probed node they last longer, a fixed number of probes, because finding
them out takes many calls."""


@dataclass(slots=True, kw_only=True)
class Subject:
    """A node prepared for probing, with its adapter, its target and the state that is kept between its probes. `fault`
    is the reason why the node cannot be probed, or None."""

    node: Node
    adapter: Adapter | None
    target: Target
    fault: str | None
    is_idle_provider: bool = False
    # Until this time, the node gets shortened probes, with fewer requests, if its pool has no traffic.
    brief_until: float = 0.0
    # A cache of responses that rarely change. Only a third party's node has one, to save its owner's traffic.
    reusable: ReusableResponses | None = None
    _learned: Mapping[str, Scalar] = field(default_factory=dict)
    _until: float = 0.0

    @property
    def checked_node(self) -> Node:
        """The node as it is probed now. An idle backup provider gets its standby quota instead of its normal one, so
        that it is probed less."""
        return with_standby_quota(self.node) if self.is_idle_provider else self.node

    def learn(self, options: Mapping[str, Scalar], now: Instant) -> None:
        if options:
            interval = probe_interval(self.checked_node.provider, Seconds(0.0))
            self._learned = {name: value for name, value in options.items() if name != POSTPONED}
            self._until = now + max(LEARNED_OPTIONS_TTL, PROBES_PER_FULL_PROBE * interval)

    def follow(self, observation: Observation) -> None:
        """Set the path for the node's next probe, with or without its trailing slash, whichever worked in
        `observation`. After a failed probe, go back to the configured path."""
        if self.fault is None and has_final_slash(self.node.url):
            node = at_verified_url(self.node, observation) if observation.reading else self.node
            self.target = replace(self.target, path=upstream_of(node).path)

    def with_learned_options(self, now: Instant, overrides: Mapping[str, Scalar] | None = None) -> Node:
        """The node with the options that earlier probes have found out, unless they have expired. Configured options
        take precedence, and `overrides` replace both for one probe."""
        learned = self._learned if now < self._until else {}
        if not learned and not overrides:
            return self.checked_node
        return replace(self.checked_node, options={**learned, **self.node.options, **(overrides or {})})


def subject_of(node: Node, upstreams: Mapping[str, Upstream]) -> Subject:
    """Validate `node` and prepare it for probing; `upstreams` are the connection settings by pool."""
    adapter = adapters().get(node.kind)
    if adapter is None:
        faults: tuple[str, ...] = (unknown_kind_message(node.kind, adapters()),)
    else:
        try:
            faults = tuple(f"option {fault}" for fault in option_faults(adapter, node))
        except Malformed as error:
            faults = (str(error),)
    upstream = upstreams.get(node.pool)
    try:
        target = Target.of(node, upstream)
    except Malformed as error:
        faults = (*faults, str(error))
        # This target is only a placeholder, because a node with a fault is never probed.
        target = Target.of(replace(node, key=None), upstream)
    reusable = ReusableResponses() if node.is_third_party and node.paid_plan is None else None
    return Subject(
        node=node, adapter=adapter, target=target, fault="; ".join(faults) or None, reusable=reusable
    )


def probe_config_changed(before: Node, after: Node) -> bool:
    """True if the node has changed in a way that affects its probes, such as its URL or kind, so that earlier probe
    results no longer apply."""

    def probe_config(node: Node) -> tuple[object, ...]:
        return node.url, node.kind, node.pool, node.tls_verify, dict(node.options), node.address, node.headers

    return before is not after and probe_config(before) != probe_config(after)
