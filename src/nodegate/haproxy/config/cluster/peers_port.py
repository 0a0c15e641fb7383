"""The port on which a gateway accepts other gateways, if clients are forwarded to their home gateways.

It carries both stick table replication and forwarded requests, so that a cluster needs no further port. All connections
use mutual TLS. Those for forwarded requests are recognised by their ALPN protocol.
"""

from __future__ import annotations

from nodegate.haproxy.config.firewall.sharing import table_words
from nodegate.haproxy.config.frontend.health import TCP_MODE
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Backend, Frontend, stick_table, words

BACKEND = "peers:"
"""The name prefix of the two backends behind the port for other gateways: one for forwarded requests, and one for stick
table replication."""

ALPN = "http/1.1"

MAX_ROUND_TRIP_MS = 20
"""The longest round trip over which forwarded requests are accepted. A gateway that is further away is in another
region, and serves its clients itself."""

IDLE_TIMEOUT = "2h"
"""The idle timeout of connections between gateways. It is long, so that the timeouts of the home gateway's lanes and of
the peers protocol expire first."""


def frontends(gateway: GatewaySpec) -> tuple[Frontend, ...]:
    if not gateway.forwards:
        return ()
    sharing = gateway.guarded.sharing
    for_requests = cond("ssl_fc_alpn", "-m", "str", ALPN)
    is_near = cond("fc_rtt(us)", "le", 1000 * MAX_ROUND_TRIP_MS)
    lines = (
        *TCP_MODE,
        words("bind", sharing.listen, *sharing.tls, "alpn", ALPN),
        # Only nearby gateways may forward requests. This table remembers those that have once had a short round trip,
        # because load can make a near gateway seem far.
        stick_table(48, "1k", "10m", "gpt0", *table_words(sharing, shared=False)),
        words("tcp-request", "content", "track-sc0", "src"),
        words("tcp-request", "content", "sc-set-gpt0(0)", 1, "if", *is_near),
        words("tcp-request", "content", "reject", "if", *for_requests, *cond("sc_get_gpt0(0)", "eq", 0)),
        words("timeout", "client", "5s"),
        words("use_backend", f"{BACKEND}requests", "if", *for_requests),
        words("default_backend", f"{BACKEND}tables"),
    )
    return (Frontend(name="peers", lines=lines),)


def backends(gateway: GatewaySpec) -> tuple[Backend, ...]:
    if not gateway.forwards:
        return ()
    sockets = {"requests": gateway.paths.forwarded_socket, "tables": gateway.paths.tables_socket}
    return tuple(
        Backend(
            name=BACKEND + name,
            lines=(
                words("mode", "tcp"),
                words("timeout", "tunnel", IDLE_TIMEOUT),
                words("server-template", name, 1, f"unix@{socket}"),
            ),
        )
        for name, socket in sockets.items()
    )
