"""Builds HAProxy's configuration from the settings. `language.syntax` renders the result as text."""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config import buffers, internals, releases, sizing
from nodegate.haproxy.config.backend import error_responses, screening
from nodegate.haproxy.config.backend.backends import link_of, pool_backend
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.cluster import forwarding, peers_port
from nodegate.haproxy.config.firewall import program, sharing
from nodegate.haproxy.config.firewall.counters import tables
from nodegate.haproxy.config.firewall.refusals import refusals
from nodegate.haproxy.config.frontend import acme, health, listeners, registration
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Backend, Config, Frontend, Words, milliseconds, words
from nodegate.haproxy.config.pools import other_lanes
from nodegate.haproxy.config.providers import host_header, key_mask, quotas, rewriting
from nodegate.haproxy.config.relay import events, finalized, grpc, large_bodies, restarts, subscriptions
from nodegate.haproxy.config.service_routes import access, rules
from nodegate.model.lanes import MAIN_LANE
from nodegate.settings.sections import GatewaySettings

_ADMIN = ("mode", "600", "level", "admin", "expose-fd", "listeners")
"""The `bind` options of the runtime socket. They give its owner admin rights, including the right to take over
HAProxy's listening sockets."""

MAX_RELOADS = 2**31 - 1
"""Reloads that an HAProxy worker may outlive: in effect unlimited, because the daemon ends old workers itself
(`runtime.old_workers`)."""

MAX_RULES_AT_ONCE = 1_000_000

KEEP_ALIVE_TIMEOUT = 60.0
"""Seconds that the internal listeners keep an idle connection. Clients have `gateway.keep_alive_timeout`."""


def build(gateway: GatewaySpec) -> Config:
    """Build the configuration without servers. Raises Unsafe for a value that HAProxy would reject or misread."""
    settings = gateway.settings
    services = gateway.services
    guarded = gateway.guarded
    return Config(
        process=_global_lines(gateway),
        defaults=(*_defaults(settings.gateway), *error_responses.default_errors(gateway.traffic.values())),
        peers=sharing.sections(guarded.sharing, gateway.paths) if gateway.policies else (),
        users=access.userlists(services) if services is not None else (),
        frontends=tuple(_frontends(gateway)),
        backends=tuple(_backends(gateway)),
    )


def _frontends(gateway: GatewaySpec) -> Iterator[Frontend]:
    yield listeners.clients(gateway)
    if gateway.grpc:
        yield listeners.grpc_calls(gateway)
    if gateway.policies:
        yield listeners.calls(gateway)
    if gateway.forwards:
        yield listeners.forwarded(gateway)
    yield from peers_port.frontends(gateway)
    yield from subscriptions.reads(gateway)
    if gateway.policies:
        yield finalized.evidence_frontend(gateway)
        yield restarts.frontend(gateway)
    yield rewriting.frontend(gateway)
    yield listeners.exporter(gateway)
    yield from health.frontends(gateway)
    yield from acme.listener(gateway.settings.gateway)
    yield from acme.search_frontend(gateway.settings.gateway, gateway.paths)


def _backends(gateway: GatewaySpec) -> Iterator[Backend]:
    yield from tables(gateway)
    yield from quotas.tables(gateway)
    yield from refusals(gateway)
    yield from grpc.backends(gateway)
    yield from cache.backends(gateway)
    yield from peers_port.backends(gateway)
    yield from forwarding.backends(gateway)
    yield from health.backends(gateway)
    yield from registration.backends(gateway.settings)
    yield from acme.backends(gateway.settings.gateway, gateway.paths)
    yield from subscriptions.backends(gateway)
    yield from events.backends(gateway)
    yield from large_bodies.backends(gateway)
    if gateway.policies:
        yield finalized.reports_backend()
        yield restarts.backend(gateway)
    lanes = {name: (MAIN_LANE, *other_lanes(gateway.guarded, name)) for name in gateway.pools}
    links = {name: {link_of(gateway, name, lane) for lane in lanes[name]} for name in gateway.rewrites_host}
    yield from rewriting.backends(gateway, links)
    for name in gateway.pools:
        for lane in lanes[name]:
            yield pool_backend(gateway, name, lane)
            if name in gateway.with_trusted_backends:
                yield pool_backend(gateway, name, lane, is_trusted=True)


def _global_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    settings = gateway.settings
    services = gateway.services
    lines = [
        releases.process_line(),
        words("default-path", "config"),
        words("stats", "socket", gateway.paths.runtime_socket, *_ADMIN),
        words("stats", "timeout", "60s"),
        *sizing.process_lines(settings.gateway, gateway.resources, sizing.trips_of(gateway.traffic)),
        words("mworker-max-reloads", MAX_RELOADS),
        words("tune.bufsize", buffers.buffer_size(gateway)),
        # Disable the cache of pattern matches: a lookup in it is slower than nearly all of the matches.
        words("tune.pattern.cache-size", 0),
        # HAProxy otherwise pauses a request after every 50 rules. If a Lua action has slept before such a pause, the
        # worker spins until its watchdog kills it.
        words(".if", "version_atleast(3.2)"),
        words("tune.max-rules-at-once", MAX_RULES_AT_ONCE),
        words(".endif"),
        # Jitter the health checks, or servers that are added together would always be checked together.
        words("spread-checks", 50),
        words("ssl-server-verify", "required"),
        words("ssl-default-bind-options", "ssl-min-ver", "TLSv1.2"),
        *program.BEFORE_LUA,
        # The filter that masks providers' keys is always loaded, so that the first node with a key needs no reload.
        words("lua-load-per-thread", gateway.paths.directory / key_mask.PROGRAM.file_name),
        *host_header.process_lines(gateway),
        *screening.process_lines(gateway),
        internals.process_line(gateway.paths.directory),
        *program.process_lines(gateway),
    ]
    # Raise the limit on concurrent HTTP/2 streams per connection for gRPC. This line overrides the firewall's lower
    # limit, which comes earlier in the section.
    if gateway.grpc:
        lines.append(words("tune.h2.fe.max-concurrent-streams", grpc.MAX_STREAMS))
    if services is not None:
        lines += rules.process_lines(services, gateway.paths)
    return tuple(lines)


def _defaults(gateway: GatewaySettings) -> tuple[Words, ...]:
    return (
        words("mode", "http"),
        words("timeout", "client", milliseconds(gateway.client_timeout)),
        words("timeout", "http-request", milliseconds(gateway.client_timeout)),
        words("timeout", "http-keep-alive", milliseconds(KEEP_ALIVE_TIMEOUT)),
        words("timeout", "client-fin", milliseconds(10.0)),
        words("timeout", "server-fin", milliseconds(10.0)),
        words("timeout", "connect", milliseconds(2.0)),
        words("timeout", "server", milliseconds(30.0)),
        # A reload must not close an idle connection just as its client sends the next request.
        words("option", "idle-close-on-response"),
        # HTTP/2 without TLS is off, except in the frontends that enable it with `listeners.CLEAR_HTTP2`.
        words("option", "disable-h2-upgrade"),
        # Browsers and connection pools open connections that they never use. Those are not bad requests.
        words("option", "http-ignore-probes"),
        words("option", "dontlognull"),
        # Drop a queued request whose client has disconnected. A client that has closed only its sending side still gets
        # its response (`guard/internals/half_close.zig`).
        words("option", "abortonclose"),
        words("option", "redispatch", 1),
        words("http-reuse", "safe"),
    )
