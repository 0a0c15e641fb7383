from __future__ import annotations

import io
import json
import logging
import re
from collections.abc import Iterator
from dataclasses import replace
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from nodegate.daemon.relay_control.monitor import parse_relay_state
from nodegate.haproxy.runtime.tables import Ban, MethodCount, RuleCount, Tables
from nodegate.keys.metrics import key_metrics
from nodegate.keys.views.keys import KeyRow
from nodegate.model import (
    Change,
    ChangeKind,
    DeprioritisedReason,
    Failure,
    FailureKind,
    FleetHealth,
    Instant,
    Observation,
    Plan,
    PoolView,
    Provider,
    Reading,
    Seconds,
    Snapshot,
    SourceState,
    Standing,
    Status,
    Usage,
    Withheld,
)
from nodegate.model.call_stats import CallOutcome, MethodStats, Rescues, RetryReason
from nodegate.monitoring.telemetry.catalog import METRICS
from nodegate.monitoring.telemetry.events import Kind, Severity, event
from nodegate.monitoring.telemetry.logs import LogEvent, configure_logging, log_reconciliation, record
from nodegate.monitoring.telemetry.metrics import Telemetry
from nodegate.monitoring.telemetry.state import Figures, LabelValues
from nodegate.views.cache import CacheSummary, PersistentCacheView, PoolCacheRow
from nodegate.views.cluster import GatewayRow, GatewaysDocument
from support.daemon.daemon_double import T0, DaemonDouble, SetClock, a_verdict, an_iri
from support.daemon.planning import a_server

HELD = Withheld(
    change=Change(kind=ChangeKind.SET_STATE, why="a is down", server=a_server("a")),
    rule="last server",
    why="1 of 1",
)


COUNTS = Tables(
    methods=(
        MethodCount(kind="iri", method="getTips", requests=3, rate=1, errors=1, failures=0, bytes_out=9),
    ),
    rules=(RuleCount(kind="iri", rule="rate", refused=2, rate=1),),
    bans=(
        Ban(client="192.0.2.1", until=T0, automatic=True),
        Ban(client="192.0.2.2", until=T0, automatic=False),
        Ban(client="192.0.2.3", until=T0, automatic=False, node="n1"),
    ),
)


def samples(telemetry: Telemetry) -> dict[str, float]:
    """`name{label=value,…}` → value, labels in order."""
    found = {}
    for family in text_string_to_metric_families(telemetry.exposition()[0].decode()):
        for sample in family.samples:
            labels = ",".join(f"{key}={value}" for key, value in sorted(sample.labels.items()))
            found[f"{sample.name}{{{labels}}}" if labels else sample.name] = sample.value
    return found


def observed(outcome: Reading | Failure, duration: float = 0.2) -> Observation:
    return Observation(node_id="a", at=T0, duration=Seconds(duration), outcome=outcome)


def busy() -> DaemonDouble:
    """A daemon in which every metric has something to say."""
    daemon = DaemonDouble()
    daemon.add(
        an_iri("a", labels={"zone": "eu"}),
        a_verdict("a", deprioritised=DeprioritisedReason.SLOW),
        a_server("a"),
    )
    daemon.registry.store(
        an_iri("p", provider=Provider(requests_per_day=10, price=Decimal(50), currency="EUR"))
    )
    daemon.registry.sources = (SourceState(url="dns://x:1", nodes=1, read_at=T0),)
    daemon.plan = Plan(changes=(HELD.change,), withheld=(HELD,))
    daemon.facts = {"refused": ("no",), "usage": {"p": Usage(day=int(T0 // 86_400), today=3, this_month=7)}}
    daemon.refresh()
    view = PoolView(pool="main", height=1204)
    after = replace(daemon.snapshot, health=replace(daemon.snapshot.health, pools={"main": view}))
    rescues = Rescues(by_pool={"main": {RetryReason.BEHIND: 5}}, by_node={"a": {RetryReason.BEHIND: 3}})
    after = replace(after, rescues=rescues)
    stats = MethodStats(at=T0, outcomes={CallOutcome.INTERNAL: 2}, faults=1)
    daemon.telemetry.record_reconciliation(daemon.snapshot, replace(after, calls={"a": {"eth_call": stats}}))
    daemon.telemetry.record_probe(observed(Reading()), "iri")
    daemon.telemetry.lateness.observe(0.01)
    daemon.telemetry.in_flight.set(3)
    daemon.telemetry.api_keys.families = [
        *key_metrics([KeyRow(name="acme", state="active", calls_per_day=1)])
    ]
    daemon.telemetry.task_restarts.labels("passes").inc()
    names = LabelValues(
        methods={"iri": frozenset({"getTips"})}, rules=frozenset({"rate"}), versions={"iri": "f00"}
    )
    daemon.telemetry.state.figures = Figures(
        names=names,
        counts=COUNTS,
        gateways=GatewaysDocument(me="a", faults=("b is away",)),
        subscriptions=parse_relay_state({}, ["main"]),
        firing=[Severity.CRITICAL],
        waiting={"ops": 3},
        certificate_ends=T0,
        faults=("HAProxy refused: no",),
        caches=CacheSummary(
            pools=(
                PoolCacheRow(
                    pool="main", cache="head", hits=3, misses=1, entries=1, bytes=90, saved={"EUR": "0.5"}
                ),
            ),
            persistent=PersistentCacheView(
                shared=False, fault=None, bytes=0, max_bytes=2**20, finalized={}, mismatches={"main": 1}
            ),
        ),
    )
    daemon.telemetry.count_scaling("main", "start", ok=True)
    daemon.telemetry.set_sizes("main", wanted=1)
    daemon.telemetry.set_registrations({"active": 1}, 2)
    daemon.telemetry.count_mail("sent")
    daemon.telemetry.audits.labels("main", "confirmed").inc()
    daemon.telemetry.count_events([event(T0, Kind.STARTED, "gateway", "started")])
    return daemon


def test_nodes_are_counted_by_pool_kind_and_status_also_where_there_are_none():
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    daemon.add(an_iri("b"), a_verdict("b"))
    daemon.add(an_iri("c", pool="old"))
    found = samples(daemon.telemetry)
    assert found["nodegate_nodes{kind=iri,pool=main,status=up}"] == 2
    assert found["nodegate_nodes{kind=iri,pool=main,status=down}"] == 0
    assert found["nodegate_nodes{kind=iri,pool=old,status=unknown}"] == 1


def test_rescued_calls_are_counted_by_reason_from_zero():
    found = samples(busy().telemetry)
    assert found["nodegate_rescued_total{pool=main,reason=behind}"] == 5
    assert found["nodegate_rescued_total{pool=main,reason=failed}"] == 0
    assert found["nodegate_node_rescued_total{node=a,reason=behind}"] == 3


def test_a_pool_that_is_gone_leaves_no_metric_behind():
    daemon = DaemonDouble()
    daemon.add(an_iri("a", pool="old"))
    assert any("pool=old" in name for name in samples(daemon.telemetry))
    daemon.registry.nodes.clear()
    daemon.refresh()
    assert not any("pool=old" in name for name in samples(daemon.telemetry))


def test_ages_grow_at_every_scrape_although_no_pass_is_made():
    daemon = DaemonDouble()
    daemon.clock.forward(17)
    found = samples(daemon.telemetry)
    assert found["nodegate_pass_age_seconds"] == 17
    assert found["nodegate_inventory_age_seconds"] == 17


def test_links_are_up_or_down():
    daemon = DaemonDouble()
    assert (
        samples(daemon.telemetry)["nodegate_registry_up"],
        samples(daemon.telemetry)["nodegate_haproxy_up"],
    ) == (1, 1)
    daemon.facts = {"registry_error": "locked", "haproxy_error": "gone"}
    daemon.refresh()
    assert (
        samples(daemon.telemetry)["nodegate_registry_up"],
        samples(daemon.telemetry)["nodegate_haproxy_up"],
    ) == (0, 0)


def test_a_status_that_changes_is_counted_once_and_a_new_node_comes_from_unknown():
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    daemon.verdicts["a"] = a_verdict("a", Status.DOWN, reasons=("gone",))
    daemon.refresh()
    daemon.verdicts["a"] = a_verdict("a", Status.DOWN, reasons=("gone", "really"))
    daemon.refresh()
    found = {
        name: value for name, value in samples(daemon.telemetry).items() if "verdict_changes_total" in name
    }
    assert found == {
        "nodegate_verdict_changes_total{now=up,pool=main,was=unknown}": 1,
        "nodegate_verdict_changes_total{now=down,pool=main,was=up}": 1,
    }


def test_probes_are_counted_by_outcome_and_timed_by_kind():
    telemetry = Telemetry(clock=SetClock(), version="1")
    telemetry.record_probe(observed(Reading(), 0.2), "iri")
    telemetry.record_probe(observed(Failure(kind=FailureKind.REFUSED, text="no"), 0.001), "iri")
    telemetry.record_probe(observed(Failure(kind=FailureKind.TOO_LARGE, text="no"), 3), "evm")
    found = samples(telemetry)
    assert found["nodegate_probes_total{kind=iri,outcome=ok}"] == 1
    assert found["nodegate_probes_total{kind=iri,outcome=refused}"] == 1
    assert found["nodegate_probes_total{kind=evm,outcome=too large}"] == 1
    assert found["nodegate_probe_duration_seconds_count{kind=iri}"] == 2
    assert found["nodegate_probe_duration_seconds_bucket{kind=iri,le=0.1}"] == 1


def test_passes_changes_and_restarts_are_counted():
    found = samples(busy().telemetry)
    assert found["nodegate_pass_duration_seconds_count"] == 4
    assert found["nodegate_changes_total{change=set state}"] == 2
    assert found["nodegate_changes_refused_total"] == 2
    assert found["nodegate_withheld_changes{rule=last server}"] == 1
    assert found["nodegate_pool_height{pool=main}"] == 1204
    assert found["nodegate_pool_tier{pool=main}"] == 1
    assert found["nodegate_task_restarts_total{task=passes}"] == 1
    assert found["nodegate_probes_in_flight"] == 3
    assert found["nodegate_probe_lateness_seconds_count"] == 1
    assert found["nodegate_ready"] == 1


def test_calls_to_providers_are_counted_with_what_is_left_and_what_they_cost():
    found = samples(busy().telemetry)
    assert found["nodegate_provider_calls_total{method=other,node=p}"] == 7
    assert found["nodegate_provider_quota_left{node=p,period=day}"] == 7
    assert found["nodegate_provider_cost_total{currency=EUR,node=p}"] == 0.00035


def test_two_daemons_in_one_process_do_not_share_metrics():
    first = Telemetry(clock=SetClock(), version="1")
    second = Telemetry(clock=SetClock(), version="1")
    first.task_restarts.labels("passes").inc()
    assert "nodegate_task_restarts_total{task=passes}" not in samples(second)


def test_counters_of_policies_are_absent_while_haproxy_cannot_be_read():
    telemetry = busy().telemetry
    found = samples(telemetry)
    assert found["nodegate_method_requests_total{kind=iri,method=getTips}"] == 3
    assert found["nodegate_refused_total{kind=iri,rule=rate}"] == 2
    assert [found[f"nodegate_bans{{by={by}}}"] for by in ("policy", "operator", "node")] == [1, 1, 1]
    telemetry.state.figures = Figures(names=LabelValues(versions={"iri": "f00"}, faults=1))
    found = samples(telemetry)
    assert found["nodegate_policy_info{kind=iri,version=f00}"] == 1
    assert found["nodegate_policy_faults"] == 1
    assert not any("refused_total" in name and "rule" in name for name in found)
    assert "nodegate_clients" not in found


def test_clients_cannot_make_up_labels():
    telemetry = busy().telemetry
    asked = [
        MethodCount(kind=kind, method=method, requests=1, rate=1, errors=0, failures=0, bytes_out=9)
        for kind, method in (("iri", "getTips"), ("iri", "one"), ("iri", "two"), ("made-up", "getTips"))
    ]
    refused = [RuleCount(kind=kind, rule="new", refused=2, rate=1) for kind in ("iri", "made-up")]
    counts = replace(COUNTS, methods=tuple(asked), rules=tuple(refused))
    telemetry.state.figures = replace(telemetry.state.figures, counts=counts)
    own = ("nodegate_method_requests_total", "nodegate_refused_total")
    found = {name: value for name, value in samples(telemetry).items() if name.startswith(own)}
    assert found == {
        "nodegate_method_requests_total{kind=iri,method=getTips}": 1,
        "nodegate_method_requests_total{kind=iri,method=other}": 2,
        "nodegate_refused_total{kind=iri,rule=other}": 2,
    }


def test_a_pools_tier_is_the_worst_that_serves():
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a", Status.DOWN))
    daemon.add(an_iri("b", tier=2), a_verdict("b", standing=Standing.REPLACES))
    daemon.add(an_iri("c", tier=3), a_verdict("c", standing=Standing.STANDBY))
    daemon.add(an_iri("d", tier=4), a_verdict("d", Status.DOWN))
    assert samples(daemon.telemetry)["nodegate_pool_tier{pool=main}"] == 2


def test_only_a_deprioritised_node_has_a_series_with_its_reason():
    daemon = DaemonDouble()
    daemon.add(an_iri("a"), a_verdict("a"))
    daemon.add(an_iri("b"), a_verdict("b", deprioritised=DeprioritisedReason.PROBE_FAILED))
    found = {name: value for name, value in samples(daemon.telemetry).items() if "deprioritised" in name}
    assert found == {"nodegate_node_deprioritised{node=b,pool=main,reason=probe-failed}": 1}


def test_gateways_are_alive_or_dead_and_some_have_another_policy():
    row = GatewayRow(
        name="a",
        this=True,
        alive=True,
        why="",
        since=None,
        address="",
        port=1,
        admin="",
        peers=None,
        version="1",
        started_at=None,
        policies={},
        differs=(),
        fault=None,
    )
    others = ({"alive": False}, {"differs": ("iri",)}, {"fault": "too new"})
    rows = (row, *(row.model_copy(update=changes) for changes in others))
    telemetry = Telemetry(clock=SetClock(), version="1")
    telemetry.state.figures = Figures(gateways=GatewaysDocument(me="a", gateways=rows))
    found = samples(telemetry)
    assert (found["nodegate_gateways{state=alive}"], found["nodegate_gateways{state=dead}"]) == (3, 1)
    assert found["nodegate_gateway_policy_differs"] == 2


def test_before_the_first_reconciliation_no_state_is_reported_as_healthy():
    found = samples(Telemetry(clock=SetClock(), version="1"))
    assert found["nodegate_ready"] == 0
    assert "nodegate_registry_up" not in found


def test_the_catalog_has_exactly_the_exported_metrics_with_their_types_and_labels():
    exported = {}
    for family in text_string_to_metric_families(busy().telemetry.exposition()[0].decode()):
        if family.name.startswith("nodegate_") and not family.name.endswith("_created"):
            name = f"{family.name}_total" if family.type == "counter" else family.name
            keys = {key for sample in family.samples for key in sample.labels} - {"le"}
            exported[name] = (family.type, {key.replace("label_zone", "label_NAME") for key in keys})
    assert exported == {name: (each.type, set(each.labels)) for name, each in METRICS.items()}


@pytest.fixture
def log() -> Iterator[io.StringIO]:
    stream = io.StringIO()
    configure_logging(stream=stream, level=logging.DEBUG)
    yield stream
    _unhook()


def _unhook() -> None:
    root = logging.getLogger()
    for handler in [handler for handler in root.handlers if handler.get_name() == "nodegate"]:
        root.removeHandler(handler)
    logging.getLogger("nodegate").setLevel(logging.NOTSET)


def test_an_event_is_one_line_of_words_and_fields(log: io.StringIO):
    record(
        logging.getLogger("nodegate.daemon"),
        logging.WARNING,
        LogEvent.VERDICT,
        "a is down",
        node="a",
        why="no answer",
        none=None,
    )
    line = log.getvalue()
    assert re.fullmatch(
        r'\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z WARNING daemon: a is down event=verdict node=a why="no answer"\n',
        line,
    )


def test_an_event_as_json_is_one_object_on_one_line():
    stream = io.StringIO()
    configure_logging(as_json=True, stream=stream)
    try:
        record(
            logging.getLogger("nodegate.api"),
            logging.INFO,
            LogEvent.INTENT,
            "a was changed",
            node="a",
            changes={"weight": 1},
        )
        raise_and_log()
    finally:
        _unhook()
    first, second = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert first["event"] == "intent"
    assert (first["node"], first["changes"], first["level"], first["source"]) == (
        "a",
        {"weight": 1},
        "info",
        "api",
    )
    assert "RuntimeError: boom" in second["trace"]


def raise_and_log() -> None:
    try:
        raise RuntimeError("boom")
    except RuntimeError:
        logging.getLogger("nodegate.daemon").exception("failed")


def test_a_trace_stays_on_its_line(log: io.StringIO):
    raise_and_log()
    assert log.getvalue().count("\n") == 1
    assert "RuntimeError: boom" in log.getvalue()


@given(text=st.text(), value=st.text() | st.integers() | st.lists(st.text()))
@settings(max_examples=100)
def test_no_text_can_forge_a_line_or_move_the_cursor(text: str, value: object):
    stream = io.StringIO()
    configure_logging(stream=stream)
    try:
        record(logging.getLogger("nodegate.x"), logging.WARNING, LogEvent.INTENT, text, value=value)
    finally:
        _unhook()
    assert stream.getvalue().endswith("\n")
    assert stream.getvalue()[:-1].isprintable()


def test_configuring_twice_does_not_say_everything_twice(log: io.StringIO):
    configure_logging(stream=log)
    logging.getLogger("nodegate.daemon").warning("once")
    assert log.getvalue().count("once") == 1


def test_an_unchanged_condition_is_logged_once(log: io.StringIO):
    start = Snapshot(at=T0, started_at=Instant(T0 - 1))
    daemon = DaemonDouble()
    daemon.add(an_iri("a"))
    bad = replace(
        daemon.snapshot,
        health=FleetHealth(nodes={"a": a_verdict("a", Status.DOWN, reasons=("gone",))}),
        plan=Plan(withheld=(HELD,)),
        refused=("no room",),
        registry_error="locked",
    )
    log_reconciliation(start, bad)
    lines = log.getvalue()
    assert [line.split("event=")[1].split()[0] for line in lines.splitlines()] == [
        "verdict",
        "refused",
        "withheld",
        "registry",
    ]
    assert "reasons=gone" in lines
    log_reconciliation(bad, bad)
    assert log.getvalue() == lines
    tried = replace(bad, registry_error=None, plan=Plan(changes=(HELD.change,)))
    log_reconciliation(bad, tried)
    news = log.getvalue()[len(lines) :]
    log_reconciliation(tried, tried)
    assert log.getvalue() == lines + news
    log_reconciliation(replace(tried, refused=()), tried)  # it was done, and is to be done again
    assert log.getvalue().count("set state pool_main/a to ready event=change") == 2
    assert "set state pool_main/a to ready" in news
    assert "works again event=registry" in news


def test_changes_withheld_across_a_pool_are_logged_in_one_line(log: io.StringIO):
    def held(*names: str) -> Snapshot:
        items = (replace(HELD, change=replace(HELD.change, server=a_server(name))) for name in names)
        return Snapshot(at=T0, started_at=T0, plan=Plan(withheld=tuple(items)))

    many = held(*(f"n{number}" for number in range(800)))
    log_reconciliation(held(), many)
    log_reconciliation(many, many)
    (line,) = log.getvalue().splitlines()
    assert "set state pool_main/n0 to ready and 799 more changes event=withheld count=800" in line
    log_reconciliation(many, held("n0", "n1"))
    assert "count=2" in log.getvalue().splitlines()[1]
