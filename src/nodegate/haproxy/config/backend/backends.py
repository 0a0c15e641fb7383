"""A pool's backends: load balancing, headers sent to nodes, retries (failover) and timeouts."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nodegate.base.text.redaction import COOKIE_PREFIX
from nodegate.errors import Unsafe
from nodegate.haproxy.config.backend import credentials, error_responses, screening
from nodegate.haproxy.config.backend.affinity import (
    affinity_lines,
    has_affinity,
    log_index_lines,
    new_block_lines,
    range_rules,
    selection_lines,
)
from nodegate.haproxy.config.backend.connections import Connections, ack_timeout_for
from nodegate.haproxy.config.backend.server_names import alias_sample
from nodegate.haproxy.config.backend.servers import CaBundle
from nodegate.haproxy.config.backend.timeouts import deadline_line
from nodegate.haproxy.config.backend.unvalidated import trace_line
from nodegate.haproxy.config.backend.writers import writer_lines
from nodegate.haproxy.config.caching.cache import cache_store_lines
from nodegate.haproxy.config.cluster import tips
from nodegate.haproxy.config.firewall import api_keys, rules, tokens
from nodegate.haproxy.config.firewall.shedding import shedding_lines
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import any_of, cond, if_found, set_var
from nodegate.haproxy.config.language.responses import JSON, return_action
from nodegate.haproxy.config.language.syntax import NO_DELAY, Backend, Words, literal, milliseconds, words
from nodegate.haproxy.config.providers import host_header, quotas
from nodegate.haproxy.config.relay.audits import sampling_lines
from nodegate.haproxy.config.retries import (
    failover,
    history,
    monotonic,
    preference,
    pruned,
    status_retries,
    transactions,
)
from nodegate.haproxy.config.retries.hedging import hedging_of
from nodegate.haproxy.config.retries.referrals import has_referrals, keeping_lines, referrals_of
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.paths import METHODS, Paths, map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Traffic
from nodegate.model.lanes import (
    HISTORY_FEATURES,
    MAIN_LANE,
    TRUSTED_SUFFIX,
    UPGRADE_LANE,
    LaneConfig,
    backend_name,
)
from nodegate.settings.pools import PoolSettings
from nodegate.settings.sections import GatewaySettings, Settings

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
RETRY_ON = ("conn-failure", "empty-response", "junk-response", "502", "503")
"""The failures after which HAProxy retries on another node: the request was not accepted, or the connection was lost.

Timeouts are excluded, as is a node's own 504: a call that is too heavy must not hit one node after another. So is 500,
which nodes return for bad parameters. A slow plain read still fails over once, see `retries.hedging`.
"""

_LATE_RULES = {"http-response": 1, "use-server": 2}
"""The sort ranks that move `http-response` and `use-server` rules to the end of a backend; all other directives have
rank 0. Without the sorting, HAProxy would warn about each rule that follows a rule of a later phase."""

_WITHOUT_AUTHORITY = words("http-request", "set-uri", "%[pathq]", "if", *cond("url_beg", "-i", "http"))
"""The rule that strips the host from an absolute request URI, because the node would prefer it to the Host header."""

_JSON_FIELD = re.compile(r"[A-Za-z0-9_]+")


def pool_ca_bundle(settings: Settings, pool: str, paths: Paths) -> CaBundle | None:
    """The CA bundle that verifies the nodes of `pool`, None if there is none."""
    own = settings.pool(pool).tls_ca
    path = own or paths.ca_bundle
    if path is None:
        return None
    return CaBundle(file=str(path), private=own is not None)


def pool_backend(gateway: GatewaySpec, name: str, lane: str, *, is_trusted: bool = False) -> Backend:
    """Build the backend for one lane of the pool `name`.

    - `is_trusted`: build the lane's second backend, which has no third parties and passes clients' credentials on.
    """
    lane_rules = _LaneRules(gateway, name, lane, is_trusted=is_trusted)
    lines = sorted(lane_rules.lines(), key=lambda line: _LATE_RULES.get(line[0], 0))
    suffix = TRUSTED_SUFFIX if is_trusted else ""
    return Backend(name=backend_name(name, lane) + suffix, lines=tuple(lines))


class _LaneRules:
    """The lines of one lane's backend. Their order matters: HAProxy runs the rules of each phase as they are
    written."""

    def __init__(self, gateway: GatewaySpec, name: str, lane: str, *, is_trusted: bool) -> None:
        self.gateway = gateway
        self.name = name
        self.lane = lane
        self.is_trusted = is_trusted
        self.pool = gateway.pool(name)
        self.policy = gateway.guarded.of(name)
        self.traffic = gateway.traffic_of(name)
        self.options = gateway.settings.gateway
        self.config = gateway.guarded.lanes(name).get(lane)
        self.sticky = has_affinity(gateway.settings.pool(name), self.traffic)
        self.link = link_of(gateway, name, lane)
        # Failed transactions are normally resent to another node by the lane for writes. A pool with very many nodes
        # has one backend for all methods, where testing every request for a transaction would be slow. So that backend
        # resends only the transactions that the guard has marked as needing or preferring a trusted node.
        self.resends_trusted_calls = (
            name in gateway.guarded.crowded and name in gateway.mixed and self.traffic.method_key is not None
        )
        self.resends = self.resends_trusted_calls or _resends_transactions(self.config, self.traffic)
        self.history_methods = history.methods_of(gateway, name, lane)
        self.repeatable = self._repeatable()
        self.has_referrals = has_referrals(gateway, name, lane)
        self.is_monotonic = self.sticky and monotonic.applies(gateway, name, lane)
        self.streams = _has_streams(gateway, name, lane)
        # In a pool with third parties, HAProxy does not retry a 503 with `retry-on 503`, but has the failover rules
        # choose the next node. A 503 may be a trusted node's correct response, and a blind retry would let any third
        # party replace it.
        self.retries_503_by_rule = self.traffic.third_parties and self.has_referrals
        self.retries = status_retries.retries(self.pool.retries, self.config)
        self.balance = _balance(gateway, name, lane, affinity=self.sticky)
        self.hedging = hedging_of(gateway, name, lane, self.repeatable)
        self.referrals = referrals_of(
            gateway,
            name,
            self.retries,
            is_sticky=self.balance[0][:2] == ("balance", "hash"),
            is_hurried=bool(self.hedging.check),
        )
        self.queue_timeout = (self.config and self.config.queue_timeout) or self.pool.queue_timeout
        self.has_preference = self.has_referrals and name in gateway.mixed

    def lines(self) -> Iterator[Words]:
        yield from pruned.request_lines(self.gateway, self.name, self.lane)
        yield from self._failover_and_cache()
        yield from self.balance
        yield from self._connections()
        yield from self._retries()
        yield from self._errors()
        yield from self._server_defaults()
        yield from self._headers_and_cookies()
        yield from self._routing()
        yield from self._response_headers()
        if not self.is_trusted:
            yield from sampling_lines(self.gateway, self.name, self.lane)
        # Load shedding comes last, because its first rule lets most requests skip all later `http-request` rules.
        if self.has_referrals:
            yield from shedding_lines(error_responses.style_of(self.traffic), self.name, self.queue_timeout)

    def _repeatable(self) -> tuple[Words, ...]:
        """Conditions, any of which allows a request to be sent again."""
        if self.policy is None:
            conditions = _retry_conditions(self.name, self.traffic)
        else:
            conditions = rules.retry_conditions(self.lane)
        if self.history_methods:
            conditions = (*conditions, history.IS_HISTORIC)
        if self.resends:
            return (*conditions, transactions.IS_TRANSACTION)
        if self.link.is_never_repeated:
            return ()
        return conditions

    def _failover_and_cache(self) -> Iterator[Words]:
        yield from self.hedging.timer
        by_status = status_retries.rules(self.config, self.referrals)
        if self.retries_503_by_rule:
            by_status += (self.referrals.review("elsewhere", *cond("status", 503)),)
        checks = failover.lane_lines(
            self.gateway,
            self.name,
            self.lane,
            self.referrals,
            slow=self.hedging.check,
            by_status=by_status,
            last=tuple(self._last_checks()),
            streams=self.streams,
        )
        has_delay = any(line[:2] == ("tcp-response", "inspect-delay") for line in checks)
        if self.traffic.rewrites_host:
            can_resend = self.has_referrals and not self.traffic.grpc
            yield from host_header.response_lines(self.link, self.referrals if can_resend else None)
            if not has_delay and self.name not in self.gateway.screened:
                yield words("tcp-response", "inspect-delay", failover.INSPECT_DELAY)
        if self.resends:
            yield from transactions.attempt_lines()
        holds_back = self.has_referrals and not self.streams and not self.traffic.grpc
        if holds_back:
            yield deadline_line(self.gateway, self.name, is_hurried=bool(self.hedging.check))
        yield from screening.inspection_lines(self.gateway, self.name, self.lane, has_delay=has_delay)
        yield from checks
        yield from screening.response_lines(self.gateway, self.name)
        yield from self.hedging.latency
        if self.is_monotonic and self.streams and not self.traffic.grpc:
            yield from monotonic.stream_lines()
        if self.has_referrals:
            yield failover.finishing_line(self.referrals)
        if self.is_monotonic and self.traffic.grpc:
            yield monotonic.grpc_line()
        yield from cache_store_lines(self.gateway, self.name, self.lane, sticky=self.sticky)
        if tips.are_exchanged(self.gateway, self.name, self.lane):
            yield from tips.publishing_lines(self.gateway, "http-response")

    def _last_checks(self) -> Iterator[Words]:
        """Yield the rules that check a response which is not a node failure, but may still be unfit for the client.
        They detect pruned data, the result of a resent transaction, an incomplete block range, and a block older than
        one that the client has seen."""
        if self.has_preference and not self.is_trusted:
            yield self.referrals.review("declined", *if_found(Var.DIVERTED), *cond("status", "-m", "found"))
        if self.history_methods and self.config is not None:
            yield from history.review_rules(self.name, self.config, self.referrals)
        if self.resends:
            yield transactions.review_rule(self.referrals)
        yield from range_rules(self.gateway, self.name, self.referrals)
        if self.is_monotonic and (self.traffic.grpc or not self.streams):
            yield monotonic.review_rule(self.referrals, has_transactions=self.resends)

    def _connections(self) -> Iterator[Words]:
        yield words("option", "allbackups")  # by default HAProxy uses only the first node of a backup tier
        yield words("timeout", "connect", milliseconds(self.pool.connect_timeout))
        yield words("timeout", "check", milliseconds(self.pool.connect_timeout))
        # HAProxy responds with 504 after this timeout. A policy overrides it for each method.
        yield words("timeout", "server", milliseconds(self.pool.server_timeout))
        yield words("timeout", "queue", milliseconds(self.queue_timeout))
        yield words("timeout", "tunnel", milliseconds(self.pool.tunnel_timeout))
        connections = lane_connections(self.gateway, self.name, self.lane)
        yield connections.reuse_line()
        yield from connections.keepalive_lines()
        if self.link.has_streams:
            yield NO_DELAY
        if self.streams and self.policy is not None:
            yield from api_keys.stream_lines()
        elif self.policy is None:
            yield from api_keys.unguarded_stream_lines(self.gateway, self.name)

    def _retries(self) -> Iterator[Words]:
        yield words("retries", self.retries)
        retry_on = _retry_on(self.traffic, once=self.link.is_never_repeated)
        yield tuple(word for word in retry_on if word != "503" or not self.retries_503_by_rule)
        if self.policy is None and self.name not in self.gateway.method_keys:
            yield from _method_lines(self.traffic)
        yield from rules.lane_lines(self.policy, self.lane)
        if self.resends:
            yield transactions.request_line(*(if_found(Var.TRUST) if self.resends_trusted_calls else ()))
        if self.history_methods and self.config is not None:
            yield from history.request_lines(self.name, self.config, is_rest=self.traffic.method_key is None)
        yield from _retry_lines(self.repeatable)
        if self.traffic.metered:
            yield from quotas.pool_lines()

    def _errors(self) -> tuple[Words, ...]:
        subject = self.name
        if self.lane in HISTORY_FEATURES:
            subject += f", nodes with {HISTORY_FEATURES[self.lane]}"
        if self.is_trusted:
            subject += ", trusted nodes"
        policy_name = "" if self.policy is None else self.policy.name
        return error_responses.http_errors(
            error_responses.style_of(self.traffic), pool=subject, policy=policy_name
        )

    def _server_defaults(self) -> Iterator[Words]:
        if ca := pool_ca_bundle(self.gateway.settings, self.name, self.gateway.paths):
            # A server added at run time can only use CA files that were loaded at startup.
            yield words("default-server", "ca-file", ca.file)
        if self.traffic.http2:
            # This line has no effect on servers, each of which sets its own protocol. It makes the configuration's hash
            # change, and so forces a reload, when a pool switches to or from HTTP/2.
            yield words("default-server", "proto", "h2")

    def _headers_and_cookies(self) -> Iterator[Words]:
        if not self.is_trusted:
            yield from credentials.removal_lines(self.gateway, self.name, self.lane)
            yield from screening.request_lines(self.gateway, self.name)
        if self.policy is None:
            yield from rules.sanitize_headers(forwarded=self.gateway.services is not None)
        if not self.pool.websocket:
            yield _no_websocket(self.traffic)
        if self.policy is None and self.options.access_log:
            yield trace_line(self.gateway)
        yield from _request_id(self.options)
        yield from _forwarding(self.gateway, self.pool, self.traffic)
        if not self.is_trusted:
            yield from screening.pseudonym_lines(self.gateway, self.name)
        if self.options.trusted_proxies:
            reported = f"%[var({Var.REPORTED_PROTO})]"
            is_reported = if_found(Var.REPORTED_PROTO)
            yield words("http-request", "set-header", "X-Forwarded-Proto", reported, "if", *is_reported)
        yield _protect_cookies()

    def _routing(self) -> Iterator[Words]:
        """Yield the rules that choose the request's node, and set the path and Host header that the node gets."""
        if self.has_referrals:
            yield from keeping_lines(self.gateway, self.name)
            yield from credentials.keeping_lines(self.gateway, self.name)
        yield from _upstream(self.pool, self.traffic)
        if self.traffic.rewrites_host:
            yield _WITHOUT_AUTHORITY
            yield from host_header.request_lines(self.gateway, self.link)
        elif self.name in self.gateway.named:
            yield from _host_header_lines()
        if self.traffic.tells_server:
            yield words("http-send-name-header", SERVER)
        yield from tokens.server_lines(self.lane)
        if self.has_referrals:
            yield from self._selection()
        if self.policy is not None:
            yield words("use-server", f"%[var({Var.NEXT_SERVER})]", "if", *if_found(Var.NEXT_SERVER))
        if self.sticky:
            yield from writer_lines(self.gateway, self.name, self.lane)

    def _selection(self) -> Iterator[Words]:
        yield from new_block_lines(self.gateway, self.name)
        if self.is_monotonic:
            yield from monotonic.request_lines()
        if self.sticky:
            yield from failover.partial_lane_lines(self.gateway, self.name, self.lane, self.referrals)
        yield from log_index_lines(self.gateway, self.name)
        undecided = [monotonic.IS_UNDECIDED] if self.is_monotonic else []
        if self.history_methods and self.config is not None and self.config.partial:
            undecided.append(if_found(Var.MAY_HIDE_GAP))
        if self.has_preference:
            yield from preference.lane_lines(is_trusted=self.is_trusted)
            undecided.append(preference.IS_DIRECTED)
        yield from selection_lines(self.gateway, self.name, self.referrals, undecided)

    def _response_headers(self) -> Iterator[Words]:
        # The node's Keep-Alive header (500 s for IOTA's IRI) describes its connection to HAProxy, and would mislead the
        # client.
        yield words("http-response", "del-header", "Keep-Alive")
        if header := self.options.node_header:
            yield words("http-response", "set-header", header, f"%[{self._shown_node()}]")
        if self.resends:
            yield transactions.response_line(self.referrals)

    def _shown_node(self) -> str:
        """Return the sample expression that names the responding node in a response header: its alias if aliases are
        on, otherwise its id."""
        if self.options.node_alias:
            return alias_sample(self.name)
        if self.name in self.gateway.named:
            return self.gateway.node
        return "srv_name"


def _resends_transactions(lane: LaneConfig | None, traffic: Traffic) -> bool:
    """Whether HAProxy may resend a failed transaction of this lane to another node.

    It may if the lane has methods whose transactions are safe to send twice, with one exception: the lane also has
    writes that are not, and the pool has providers with rate limits. Such a lane must restrict `retry-on` to requests
    that never reached a node, and `retry-on` applies to the whole backend.
    """
    if lane is None or not lane.transactions:
        return False
    return not (lane.once and traffic.metered) or lane.transactions == lane.methods


def is_never_repeated(lane: LaneConfig | None, traffic: Traffic, *, has_policy: bool) -> bool:
    """Whether HAProxy retries this lane's requests only if they have not reached a node.

    Lanes normally protect non-idempotent writes with `disable-l7-retry`. But that also prevents a retry when the
    internal frontend that rewrites requests (`providers.rewriting`) reports that it has not sent one. So two kinds of
    pool restrict `retry-on` instead:
    - pools whose providers have rate limits, where a request over the limit must go to another node;
    - pools whose Host header that frontend sets (`Traffic.rewrites_host`), unless the relay can resend their requests.
    """
    if lane is None or not lane.once or _resends_transactions(lane, traffic):
        return False
    return traffic.metered or (traffic.rewrites_host and (traffic.grpc or not has_policy))


def link_of(gateway: GatewaySpec, name: str, lane: str) -> host_header.Link:
    traffic = gateway.traffic_of(name)
    config = gateway.guarded.lanes(name).get(lane)
    has_policy = gateway.guarded.of(name) is not None
    pool = gateway.pool(name)
    # The lane is already waiting for a response while the internal frontend that rewrites requests connects to the
    # node. So the connect timeout must be shorter than the lane's server timeout. By default, it must also be within
    # the two seconds for which the lane `read` inspects responses.
    timeouts = (pool.connect_timeout, ack_timeout_for(pool.connect_timeout), 0.8 * pool.server_timeout)
    return host_header.Link(
        connect_timeout=min(timeouts),
        connections=connections_of(gateway, name, lane),
        has_streams=traffic.grpc or _has_streams(gateway, name, lane),
        is_never_repeated=is_never_repeated(config, traffic, has_policy=has_policy),
    )


def _has_streams(gateway: GatewaySpec, name: str, lane: str) -> bool:
    """Whether a lane's responses may be open-ended streams. APIs with the method in the body, such as JSON-RPC, always
    return one document."""
    policy = gateway.guarded.of(name)
    if policy is None:
        return gateway.traffic_of(name).method_key is None
    if name in gateway.guarded.crowded:
        return any(each.streams for each in policy.lanes.values())
    return lane in policy.lanes and policy.lanes[lane].streams


def _balance(gateway: GatewaySpec, name: str, lane: str, *, affinity: bool) -> tuple[Words, ...]:
    """Return the lines that set a lane's load balancing algorithm. Algorithms that hash the client use consistent
    hashing, because servers are added and removed at run time."""
    if affinity:
        client_network = gateway.client_network if gateway.policies else gateway.client
        lane_config = gateway.guarded.lanes(name).get(lane)
        guarded = gateway.guarded.of(name) is not None
        overflows = not gateway.traffic_of(name).third_parties
        return affinity_lines(client_network, name, lane, lane_config, guarded=guarded, overflows=overflows)
    balance = gateway.pool(name).balance
    if balance == "source":
        return (words("balance", balance), words("hash-type", "consistent"))
    return (words("balance", balance),)


def lane_connections(gateway: GatewaySpec, name: str, lane: str) -> Connections:
    """Return the options for the connections that a lane opens itself. If they lead only to the internal frontend that
    rewrites requests, they are local, and need no detection of lost connections."""
    to_nodes = connections_of(gateway, name, lane)
    if gateway.traffic_of(name).rewrites_host:
        return Connections(are_kept=to_nodes.are_kept)
    return to_nodes


def connections_of(gateway: GatewaySpec, name: str, lane: str) -> Connections:
    """Return the options for a lane's connections to nodes: reuse, keepalives and the TCP user timeout (`tcp-ut`)."""
    pool = gateway.pool(name)
    config = gateway.guarded.lanes(name).get(lane)
    if config is not None and config.once:
        resends_all = bool(config.transactions) and config.transactions == config.methods
        if not (resends_all and pool.retries):
            return Connections(are_kept=False)
    has_one_lane = gateway.guarded.of(name) is None or name in gateway.guarded.crowded
    # Backends that carry WebSockets or never retry get no TCP user timeout (`tcp-ut`). It would close their connections
    # during a short network outage, and no retry would hide that from the client.
    if lane == UPGRADE_LANE or (has_one_lane and pool.websocket) or not pool.retries:
        return Connections()
    has_streams = _has_streams(gateway, name, lane) or gateway.traffic_of(name).http2
    return Connections(
        ack_timeout=ack_timeout_for(pool.connect_timeout),
        has_streams=has_streams,
        has_slow_calls=has_one_lane or lane != MAIN_LANE,
    )


def _retry_on(traffic: Traffic, *, once: bool) -> Words:
    """Return a lane's `retry-on` directive.

    - `once`: the lane's requests may be retried only if the first node did not receive them.
    """
    conditions = list[object](RETRY_ON[:1] if once else RETRY_ON)
    if once and traffic.rewrites_host:
        conditions.append(host_header.UNREACHED_ONCE_STATUS)
    if traffic.metered:
        conditions.append(quotas.REFUSED)
    return words("retry-on", *conditions)


def _method_lines(traffic: Traffic) -> tuple[Words, ...]:
    """Return the lines that copy the RPC method's name from the JSON body to `txn.method`, for pools whose frontend has
    not done so."""
    if traffic.method_key is None:
        return ()
    return (
        words("option", "http-buffer-request"),
        set_var(Var.METHOD, f"req.body,json_query('$.{traffic.method_key}')"),
    )


def _retry_conditions(name: str, traffic: Traffic) -> tuple[Words, ...]:
    """Return the conditions, any of which makes a request safe to retry in a pool without a policy. The request must
    have a safe HTTP method, such as GET, or an RPC method that is listed as idempotent. A JSON-RPC batch has no single
    method, and so is never retried."""
    safe = cond("method", *SAFE_METHODS)
    if traffic.method_key is None:
        return (safe,)
    if _JSON_FIELD.fullmatch(traffic.method_key) is None:
        raise Unsafe(f"pool {name}: {traffic.method_key!r} is not a JSON field that HAProxy can look up")
    return (
        safe,
        cond(f"str({name}/),concat(,{Var.METHOD}),map_str({map_reference(METHODS)})", "-m", "found"),
    )


def _retry_lines(repeatable: tuple[Words, ...]) -> tuple[Words, ...]:
    """Retry only idempotent requests. A refused connection is always retried, since nothing was sent."""
    if not repeatable:
        return ()
    return (words("http-request", "disable-l7-retry", "unless", *any_of(repeatable)),)


def _no_websocket(traffic: Traffic) -> Words:
    body = errors.body(error_responses.style_of(traffic), 403, "this pool does not allow WebSockets")
    return words(
        "http-request",
        *return_action(403, {}, JSON, "string", body),
        "if",
        *cond("req.hdr(upgrade)", "-m", "found"),
    )


def _protect_cookies() -> Words:
    """Return the rule that stops nodes from setting the cookies of nodegate's own web pages. It empties such a
    Set-Cookie header, so that browsers ignore it. The pattern also matches `=NAME=…`, which browsers treat like
    `NAME=…`."""
    return words(
        "http-response", "replace-header", "Set-Cookie", f"^[[:space:]=]*{COOKIE_PREFIX}.*", "%[str()]"
    )


def _upstream(pool: PoolSettings, traffic: Traffic) -> tuple[Words, ...]:
    """Return the rules that set the path and Host header which the pool's nodes expect.

    The nodes' base path is prepended to the request's path: with the base `/rpc`, `/status` becomes `/rpc/status`, and
    `/` becomes `/rpc`. If the API has a single endpoint, as JSON-RPC does, a client may also send `/rpc` itself, which
    is not doubled.
    """
    lines: list[Words] = []
    path = pool.upstream_path or traffic.upstream_path
    socket = traffic.socket_path_of(path)
    if aliases := traffic.aliases(path):
        lines.append(
            words(
                "http-request",
                "set-path",
                "/",
                "if",
                *cond("path", "-m", "len", "2:"),
                *cond("path", *aliases),
            )
        )
    if path:
        base = literal(path)
        lines.append(words("http-request", "set-path", f"{base}%[path]", "unless", *cond("path", "/")))
        lines.append(words("http-request", "set-path", base, "if", *cond("path", "/")))
    if socket != path:
        lines.append(
            words("http-request", "set-path", literal(socket), "if", *cond("req.hdr(upgrade)", "-m", "found"))
        )
    if pool.upstream_host:
        lines.append(words("http-request", "set-header", "Host", literal(pool.upstream_host)))
    return tuple(lines)


def _host_header_lines() -> tuple[Words, ...]:
    """Return the lines that set the Host header to the name of the chosen server, on retries too.

    HAProxy 3.3 would reject these lines, so they are conditional on the version. It must be able to start with a
    configuration that was saved for an earlier version, until the daemon has switched the pool to the method in
    `providers.host_header`.
    """
    return (
        words(".if", "!version_atleast(3.3)"),
        _WITHOUT_AUTHORITY,
        words("http-send-name-header", "Host"),
        words(".endif"),
    )


def _forwards_host(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether nodes get X-Forwarded-Host, which they need to build links. APIs with the method in the body have no
    links, and each header costs CPU."""
    return pool.upstream_host is not None or (not pool.preserve_host and traffic.method_key is None)


def _request_id(gateway: GatewaySettings) -> tuple[Words, ...]:
    """Return the rule that sends the request id to the node, if a header is configured for it."""
    if header := gateway.request_id_header:
        return (words("http-request", "set-header", header, "%[unique-id]"),)
    return ()


def _forwarding(gateway: GatewaySpec, pool: PoolSettings, traffic: Traffic) -> tuple[Words, ...]:
    """Return the backend's rules that set the X-Forwarded-* headers.

    If the gateway has Fabio-style service routes, the frontend has already set these headers, and the backend usually
    needs no rule. The exception is node software that finds the client by its position in X-Forwarded-For: the header
    is then reduced to the client's address, without the trusted proxies.
    """
    headers = {"X-Forwarded-For": f"%[var({gateway.client})]"}
    if gateway.services is not None:
        if not (traffic.counts_hops and gateway.trusted_proxies):
            return ()
    else:
        if _forwards_host(pool, traffic):
            headers["X-Forwarded-Host"] = "%[req.hdr(host)]"
        if gateway.settings.gateway.tls_listen:
            headers["X-Forwarded-Proto"] = f"%[{gateway.by_scheme('https', 'http')}]"
        elif gateway.settings.gateway.tls_certificate:
            headers["X-Forwarded-Proto"] = "https"
    return tuple(words("http-request", "set-header", name, text) for name, text in headers.items())
