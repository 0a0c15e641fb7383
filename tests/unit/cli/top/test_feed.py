from __future__ import annotations

from types import SimpleNamespace
from typing import cast

import pytest

from nodegate.cli.shared.client import AdminClient
from nodegate.cli.shared.connection import Target
from nodegate.cli.top.feed import Feed, _rates, parsed_methods
from nodegate.errors import Malformed, Refused
from nodegate.model import ServerTraffic
from nodegate.views.events import EventRow, EventsDocument
from support.daemon.daemon_double import TOKEN, DaemonDouble, a_verdict, an_iri, served
from support.daemon.planning import a_server

TEXT = """\
# HELP nodegate_method_requests_total Calls that the policy let through.
# TYPE nodegate_method_requests_total counter
nodegate_method_requests_total{kind="iri",method="getNodeInfo"} 12.0
nodegate_method_requests_total{kind="iri",method="a\\"b"} 3.0
nodegate_method_failures_total{kind="iri",method="getNodeInfo"} 2.0
nodegate_method_response_bytes_total{kind="iri",method="getNodeInfo"} 9.0
nodegate_passes_total 5.0
"""


def test_methods_are_read_from_the_metrics() -> None:
    assert parsed_methods(TEXT) == {
        ("iri", "getNodeInfo"): {"requests": 12, "errors": 0, "failures": 2},
        ("iri", 'a"b'): {"requests": 3, "errors": 0, "failures": 0},
    }
    assert parsed_methods("") == {}


@pytest.mark.parametrize(
    "text", ["nodegate_method_requests_total{kind=", "nodegate_method_requests_total{} 5\n"]
)
def test_metrics_that_cannot_be_read_are_an_error(text: str) -> None:
    with pytest.raises(Malformed, match="cannot be read"):
        parsed_methods(text)


def test_rates_are_per_second_and_survive_a_restart_of_the_counters() -> None:
    assert _rates({"a": 10, "b": 50}, {"a": 30, "b": 4, "c": 9}, 2.0) == {"a": 10.0, "b": 2.0}
    assert _rates({"a": 10}, {"a": 30}, None) == {}


def test_polls_have_rates_from_the_second_on_and_report_missing_data() -> None:
    daemon = DaemonDouble()
    clock = iter((10.0, 12.0))
    daemon.add(an_iri("iri-1"), a_verdict("iri-1"), a_server("iri-1"))
    daemon.traffic["iri-1"] = ServerTraffic(**{**_no_traffic(), "requests": 100})
    daemon.refresh()
    with served(daemon) as url:
        client = AdminClient(Target(url=url, token=TOKEN))
        feed = Feed(client, lambda: next(clock))
        first = feed.read()
        daemon.traffic["iri-1"] = ServerTraffic(**{**_no_traffic(), "requests": 150})
        daemon.refresh()
        second = feed.read()
    assert first.rates == {}
    assert second.rates == {"iri-1": 25.0}
    assert second.errors["events"] == "this nodegate keeps no events"
    assert (second.methods, "methods" in second.errors) == ((), False)


def test_an_unresponsive_haproxy_is_recorded_as_an_error_and_does_not_end_the_feed() -> None:
    daemon = DaemonDouble()
    daemon.firewall.lost = "HAProxy does not answer"
    with served(daemon) as url:
        client = AdminClient(Target(url=url, token=TOKEN))
        data = Feed(client, lambda: 0.0).read()
    assert data.errors["clients"] == "HAProxy does not answer"
    assert data.clients == ()


def test_events_are_read_incrementally_and_replaced_when_the_log_changes() -> None:
    def row(number: int) -> EventRow:
        words = dict.fromkeys(("at", "kind", "subject", "text"), str(number))
        return EventRow(id=number, severity="info", data={}, **words)

    documents = iter([((1, 2), 2), ((3,), 3), ((), 3), ((1,), 1)])
    asked: list[int | None] = []

    def call(*_: object, after: int | None, limit: int) -> EventsDocument:
        asked.append(after)
        rows, last = next(documents)
        return EventsDocument(events=tuple(map(row, rows)), last=last)

    feed = Feed(cast("AdminClient", SimpleNamespace(call=call)), lambda: 0.0)
    seen = []
    for _ in range(4):
        feed._read_events()
        seen.append([each.id for each in feed._events])
    assert (asked, seen) == ([None, 2, 3, 3], [[1, 2], [1, 2, 3], [1, 2, 3], [1]])


def test_a_wrong_token_is_refused_before_anything_is_shown() -> None:
    with served(DaemonDouble()) as url, pytest.raises(Refused, match="token"):
        Feed(AdminClient(Target(url=url, token="wrong")), lambda: 0.0).read()


def _no_traffic() -> dict[str, int]:
    return dict.fromkeys(ServerTraffic.__dataclass_fields__, 0)
