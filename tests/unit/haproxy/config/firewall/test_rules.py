"""Which rules a request meets, by what the gateway's policies need. What the rules do is tested in `tests/guard`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.firewall import counters, refusals, rules, tokens
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import PeerGateway, Sharing
from nodegate.haproxy.config.frontend.request_rules import request_rules
from nodegate.haproxy.config.language.syntax import Backend, Words, to_text
from nodegate.haproxy.config.retries import history
from nodegate.model.lanes import LaneConfig
from support.dataplane.guarded import gateway, guarded, policy

IRI = policy("iri")
EVM = policy("evm")
ONE = gateway(guarded(IRI))
TWO = gateway(GuardedPools(names={"a": "iri", "b": "evm"}, policies={"iri": IRI, "evm": EVM}))
SHARED = Sharing(me="a", listen="127.0.0.1:1", others=(PeerGateway(name="b", address="127.0.0.1:2"),))


def text(lines: Iterable[Words]) -> str:
    return "\n".join(" ".join(line) for line in lines)


def test_a_gateway_without_policies_has_none_of_their_rules() -> None:
    without = to_text(build(gateway(GuardedPools(policies={"iri": IRI}))))
    for word in (
        "guard.map",
        ",lua.",
        "txn.decision",
        "txn.rule",
        "txn.cors",
        "txn.cache",
        "st_clients",
        "refusals",
        "httpclient",
    ):
        assert word not in without.replace('"rule":"%[var(txn.rule)]"', "")
        assert word in to_text(build(TWO))


def tables(sharing: Sharing) -> dict[str, str]:
    def end(backend: Backend) -> str:
        return " ".join(backend.lines[0]).partition(" peers ")[2]

    return {backend.name: end(backend) for backend in counters.tables(gateway(guarded(IRI, sharing=sharing)))}


def test_other_gateways_hear_of_bans_and_of_limits_if_these_are_shared() -> None:
    assert set(tables(Sharing()).values()) == {"", "successor"}
    for sharing, names in (
        (SHARED, {"st_bans", "st_key_bans", "st_clients", "st_clients_1m", "st_rates"}),
        (replace(SHARED, limits=False), {"st_bans", "st_key_bans"}),
    ):
        assert {name for name, heard in tables(sharing).items() if heard == "gateways"} == names
    own = {name for name, heard in tables(SHARED).items() if not heard}
    assert own == {
        "st_connections",
        "st_refused_connections",
        "st_open_requests",
        "st_uploads",
        "st_totals",
        "st_first",
        "st_tunnels",
        "st_streamed",
        "st_backlogs",
    }


def test_requests_cost_their_account_where_they_are_answered_first() -> None:
    assert "sc-add-gpc" in text(rules.lane_lines(IRI, "read"))
    assert "sc-add-gpc" not in text(rules.lane_lines(IRI, "upgrade"))
    assert "set-timeout" in text(rules.lane_lines(IRI, "upgrade"))
    assert text(rules.lane_lines(IRI, "history")) == text(rules.lane_lines(None, "read")) == ""
    assert rules.retry_conditions("history") == ()
    assert len(rules.retry_conditions("read")) == 1


def test_history_retries_are_configured_only_in_lanes_with_historical_reads() -> None:
    historic = LaneConfig(concurrency=None, queue_timeout=None, historic=("read",))
    found = guarded(
        replace(IRI, lanes={"read": historic, "write": replace(historic, historic=()), "history": historic})
    )
    methods = {
        lane: history.methods_of(gateway(found), "main", lane) for lane in ("read", "write", "unknown")
    }
    assert methods == {"read": ("read",), "write": (), "unknown": ()}


def test_a_request_with_a_token_has_a_lane_that_routes_only_to_its_issuer() -> None:
    issuer = LaneConfig(concurrency=None, queue_timeout=None)
    assert tokens.is_enabled(guarded(replace(IRI, lanes={"issuer": issuer})))
    assert not tokens.is_enabled(ONE.guarded)
    assert tokens.server_lines("read") == ()
    assert "use-server %[var(txn.issuer)]" in text(tokens.server_lines("issuer"))


def all_rules(found: GuardedPools) -> str:
    return text(request_rules(gateway(found), speaks_grpc=False))


def test_the_policy_variable_is_used_only_if_pools_have_different_policies() -> None:
    assert "var(txn.policy)" not in all_rules(ONE.guarded)
    assert "var(txn.policy)" in all_rules(TWO.guarded)


def test_the_client_behind_a_proxy_is_looked_at_only_where_one_is_trusted() -> None:
    assert "set-var(txn.client)" not in all_rules(ONE.guarded)
    assert "set-var(txn.client)" in all_rules(guarded(replace(IRI, proxied=True)))


def test_a_clients_key_reaches_the_gateways_own_service_and_no_node() -> None:
    removed = "del-header X-Api-Key if { var(txn.decision) -m beg oa }"
    kept = f"{removed} ! {{ var(txn.decision),nodegate_lane -m str subscriptions }}"
    assert kept in all_rules(TWO.guarded)
    assert removed in all_rules(ONE.guarded)
    assert kept not in all_rules(ONE.guarded)


def test_rates_are_added_up_over_gateways_that_share_limits() -> None:
    alone = text(rules.rate_limit_lines(Sharing()))
    shared = text(rules.rate_limit_lines(SHARED))
    assert "table_gpc0_rate(st_rates)" not in alone
    assert shared.count("table_gpc0_rate(st_rates)") == shared.count("table_gpc1_rate(st_rates)") == 2


def test_cache_lookups_are_configured_only_where_methods_are_cached() -> None:
    nothing = guarded(replace(EVM, cached=frozenset()))
    assert "nodegate_cache_wait" not in all_rules(nothing)
    assert cache.backends(gateway(nothing)) == ()
    assert "nodegate_cache_wait" in all_rules(guarded(EVM))
    for logged in (True, False):
        answered, _ = cache.backends(gateway(guarded(EVM), gateway={"access_log": logged}))
        assert ("nodegate_logged" in text(answered.lines)) is logged


def test_a_lane_stores_responses_only_if_it_has_cached_methods_and_records_sticky_nodes() -> None:
    found = gateway(guarded(replace(EVM, cached=frozenset({"read"}))))
    assert cache.cache_store_lines(found, "main", "write", sticky=False) == ()
    assert cache.cache_store_lines(found, "unknown", "read", sticky=False) == ()
    for affine in (True, False):
        assert (
            "sc-set-gpt0(1) srv_id" in text(cache.cache_store_lines(found, "main", "read", sticky=affine))
        ) is affine


def test_temporary_refusals_and_no_others_have_a_retry_after_header() -> None:
    (backend,) = refusals.refusals(ONE)
    answers = [line for line in backend.lines if line[:2] == ("http-request", "return") and "204" not in line]
    statuses = {int(line[line.index("status") + 1]) for line in answers}
    assert statuses >= {400, 403, 429, 503}
    for line in answers:
        assert ("Retry-After" in line) is (line[line.index("status") + 1] in {"429", "503"})
