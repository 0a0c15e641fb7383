from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.cli.top.feed import MethodRow, TopData
from nodegate.cli.top.rows import (
    CLIENTS,
    DEFAULT_SORT,
    EVENTS,
    MAX_ROWS,
    METHODS,
    NODES,
    PANES,
    POOLS,
    head,
    sortable,
    visible_rows,
)
from nodegate.model import Intent, Source, Status
from nodegate.views.events import EventRow
from nodegate.views.models import HaproxyView, NodeRow, PoolRow, RegistryView, StatusDocument
from nodegate.views.policy import ClientRow
from nodegate.views.requests import RecentUse

STATUS = StatusDocument(
    version="1",
    state="ok",
    started_at=None,
    uptime_seconds=1,
    passes=1,
    pass_ms=1,
    pass_age_seconds=0,
    registry=RegistryView(ok=True, text="", index=1, nodes=1, age_seconds=0),
    haproxy=HaproxyView(ok=True, text="", pid=1, uptime_seconds=1),
    pools=(),
    changes=0,
    withheld=0,
    faults=(),
)


def node(name: str, **fields: Any) -> NodeRow:
    given = {
        "id": name,
        "url": "http://n",
        "kind": "iri",
        "pool": "main",
        "intent": Intent.SERVE,
        "status": Status.UP,
        "reasons": (),
        "height": None,
        "lag": None,
        "latency_ms": None,
        "since": None,
        "source": Source.REGISTRY,
        "weight": 100,
        "maxconn": None,
        "tls_verify": True,
        "options": {},
        "version": 1,
        "software_version": None,
        "peers": None,
        "address": None,
        "serving": True,
        "sessions": 0,
        "requests": 0,
        "errors": 0,
    }
    return NodeRow(**given | fields)


def method(name: str, requests: int) -> MethodRow:
    return MethodRow(kind="iri", method=name, requests=requests, errors=0, failures=0, rate=None)


def keys(pane: Any, data: TopData, title: str, *, reverse: bool = False, filter_text: str = "") -> list[str]:
    sort = [column.title for column in pane.columns].index(title)
    return list(visible_rows(pane, data, sort=sort, reverse=reverse, filter_text=filter_text).keys)


def test_sick_nodes_stand_first_and_equals_by_name() -> None:
    data = TopData(status=STATUS, nodes=(node("b"), node("a-10"), node("a-2"), node("c", status=Status.DOWN)))
    assert keys(NODES, data, "STATUS") == ["c", "a-2", "a-10", "b"]


def test_unknown_values_sort_last_in_both_directions() -> None:
    data = TopData(status=STATUS, nodes=(node("a"), node("b", height=5), node("c", height=9)))
    assert keys(NODES, data, "HEIGHT") == ["c", "b", "a"]
    assert keys(NODES, data, "HEIGHT", reverse=True) == ["b", "c", "a"]


def test_a_filter_looks_in_reasons_pools_and_aliases_in_any_case() -> None:
    behind = node("a", reasons=("Too far behind",), alias="node-1f0c93ab27")
    data = TopData(status=STATUS, nodes=(behind, node("b", pool="spare")))
    assert keys(NODES, data, "NODE", filter_text="node-1f0c") == ["a"]
    assert keys(NODES, data, "NODE", filter_text="FAR") == ["a"]
    assert keys(NODES, data, "NODE", filter_text=" spare ") == ["b"]
    assert visible_rows(NODES, data, sort=0, reverse=False, filter_text="nothing").hidden == 2


def test_much_used_methods_and_the_newest_events_stand_first() -> None:
    events = tuple(
        EventRow(id=n, at="2024-05-01T12:00:00Z", kind="x", severity="info", subject="s", text="t", data={})
        for n in (1, 2, 10)
    )
    data = TopData(status=STATUS, methods=(method("a", 1), method("b", 7)), events=events)
    assert keys(METHODS, data, "REQUESTS") == ["iri b", "iri a"]
    first = visible_rows(EVENTS, data, sort=DEFAULT_SORT["events"], reverse=False, filter_text="")
    assert [int(key) for key in first.keys] == [10, 2, 1]
    assert first.cells[0][0].plain == "12:00:00"


def test_a_large_fleet_is_cut_after_what_stands_first() -> None:
    data = TopData(status=STATUS, nodes=tuple(node(f"n{n:04}", height=n) for n in range(1000)))
    found = visible_rows(NODES, data, sort=4, reverse=False, filter_text="")
    assert (len(found.keys), len(found.cells), found.more, found.hidden) == (
        MAX_ROWS,
        MAX_ROWS,
        1000 - MAX_ROWS,
        0,
    )
    assert found.keys[0] == "n0999"


def test_the_head_counts_and_says_what_is_wrong() -> None:
    data = TopData(
        status=STATUS, nodes=(node("a"), node("b", status=Status.DOWN)), rates={"a": 2.0, "b": 3.0}
    )
    wrong = STATUS.model_copy(update={"state": "impaired", "faults": ("b is down: gone", "registry: locked")})
    lines = head(replace(data, status=wrong), "http://admin").plain.splitlines()
    assert lines[2:] == ["! b is down: gone (and 1 more)"]
    text = head(data, "http://admin").plain
    assert "5 requests/s" in text
    assert "1 up" in text
    assert "1 down" in text


def test_every_pane_starts_with_an_order_that_it_has() -> None:
    assert {pane.id for pane in PANES} == set(DEFAULT_SORT)
    for pane in PANES:
        assert DEFAULT_SORT[pane.id] in sortable(pane)


NODE_ROWS = st.lists(
    st.builds(
        node,
        st.text("abcd", min_size=1, max_size=4),
        status=st.sampled_from(Status),
        intent=st.sampled_from(Intent),
        height=st.none() | st.integers(0, 9),
        latency_ms=st.none() | st.floats(0, 9),
        errors=st.none() | st.integers(0, 9),
        reasons=st.tuples(st.text(max_size=5)),
        since=st.none() | st.just("2024-05-01T12:00:00+00:00"),
    ),
    max_size=8,
    unique_by=lambda row: row.id,
)


@settings(max_examples=150)
@given(NODE_ROWS, st.booleans(), st.text(max_size=2), st.data())
def test_any_rows_in_any_order_are_all_there_or_hidden(
    rows: list[NodeRow], reverse: bool, filter_text: str, drawn: st.DataObject
) -> None:
    data = TopData(status=STATUS, nodes=tuple(rows), rates={row.id: 1.0 for row in rows[::2]})
    sort = drawn.draw(st.sampled_from(sortable(NODES)))
    found = visible_rows(NODES, data, sort=sort, reverse=reverse, filter_text=filter_text)
    assert len(found.keys) + found.hidden == len(rows)
    assert len(set(found.keys)) == len(found.keys)
    assert all(len(cells) == len(NODES.columns) for cells in found.cells)
    if not filter_text.strip():
        assert sorted(found.keys) == sorted(row.id for row in rows)


def test_every_pool_and_client_has_the_numbers_that_the_dashboard_shows() -> None:
    pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")
    from nodegate.web.dashboard.formats import UTC_ZONE
    from nodegate.web.dashboard.pages.clients import columns
    from nodegate.web.dashboard.pools import pool_text

    pools = tuple(
        PoolRow(
            name=f"p{number}",
            kinds=("iri",),
            nodes=1000 + number,
            serving=990,
            up=980,
            degraded=10,
            down=9 + number,
            unknown=1,
            height=1_500_000 + number,
            height_age_seconds=None,
            step_seconds=None,
            voters=3,
            chain=None,
        )
        for number in range(30)
    )
    use = RecentUse(requests=1200, refused=1100, failed=0, node_ms=5)
    client = ClientRow(
        client="192.0.2.1",
        kind="iri",
        key=None,
        requests=1200,
        rate_10s=200,
        concurrent=0,
        cost_10s=20,
        cost_1m=120,
        refusals_1m=3,
        banned_until=None,
        recent=use,
    )
    data = TopData(status=STATUS.model_copy(update={"pools": pools}), clients=(client,))

    def shown(pane: Any) -> list[dict[str, str]]:
        rows = visible_rows(pane, data, sort=0, reverse=False, filter_text="").cells
        titles = [column.title for column in pane.columns]
        return [dict(zip(titles, map(str, cells), strict=True)) for cells in rows]

    top = [
        ("iri", f"{row['SERVING']} of {row['NODES']} nodes serving", f"height {row['HEIGHT']}")
        for row in shown(POOLS)
    ]
    assert sorted(top) == sorted(tuple(pool_text(pool, None).split(" · ")) for pool in pools)
    [row] = shown(CLIENTS)
    page = {column.name: column.cells(client, UTC_ZONE)[column.name] for column in columns(UTC_ZONE)}
    assert [row[title] for title in ("REFUSED", "IN 10 S", "COST/MIN")] == [
        f"{page[name]:,}" for name in ("refused", "rate_10s", "cost_1m")
    ]
