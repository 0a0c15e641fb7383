"""Requests of the access log, one by one and for each client."""

from __future__ import annotations

import pytest

from nodegate.model import Instant
from nodegate.model.access_line import parse_line
from nodegate.views.policy import refused as refusals
from nodegate.views.requests import recent_use, request_filter, request_row
from support.dataplane.access_lines import line, refused


def test_a_client_that_is_refused_on_each_request_shows_how_often_why_and_what_it_costs_the_nodes() -> None:
    refusal = parse_line(
        refused(rule="method-denied", reason="the method getTips does not exist", method="getTips")
    )
    served = line(client=refusal.client)
    failed = line(client=refusal.client, verdict="failed", response_ms="-1")
    [(account, use)] = recent_use([refusal, refusal, served, failed], served.at).items()
    assert account == (refusal.kind, refusal.client)
    assert (use.requests, use.refused, use.failed, use.node_ms) == (4, 2, 1, served.response_ms)
    assert (use.rule, use.reason, use.asked) == (
        "method-denied",
        "the method getTips does not exist",
        "getTips",
    )
    assert use.request == refusal.id


def test_what_is_older_than_a_minute_does_not_count() -> None:
    assert recent_use([line()], Instant(line().at + 60)) != {}
    assert recent_use([line()], Instant(line().at + 61)) == {}


@pytest.mark.parametrize(
    ("asked", "fields", "is_its"),
    [
        ("192.0.2.1", {"client": "192.0.2.1"}, True),
        ("192.0.2.1", {"client": "192.0.2.10"}, False),
        ("2001:db8::", {"client": "2001:db8::5"}, True),  # IPv6 clients are counted by their /64
        ("2001:db8::5", {"client": "2001:db8::7"}, True),
        ("2001:db8::5", {"client": "2001:db8:0:1::5"}, False),
        ("key:wallet", {"key": "wallet"}, True),
        ("key:wallet", {"key": "wallet-2"}, False),
        ("n1", {"node": "n1"}, True),
        ("getTips", {"method": "getTips"}, True),
        ("getTips", {"method": "getTipsToo"}, False),
    ],
)
def test_requests_are_filtered_by_client_key_node_or_method(
    asked: str, fields: dict[str, str], is_its: bool
) -> None:
    text, belongs = request_filter(asked)
    assert belongs(line(**fields)) is is_its
    written = "".join(f'"{name}":"{value}"' for name, value in fields.items())
    assert text in written or not is_its, "its lines would not be found"


def test_a_request_without_a_method_shows_its_path() -> None:
    assert request_row(line(method="-", http="GET", path="/x")).asked == "GET /x"


def test_a_clients_refusals_are_those_of_the_log_or_of_haproxy_whichever_are_more() -> None:
    refusal = parse_line(refused(rule="method-denied"))
    [use] = recent_use([refusal, refusal], refusal.at).values()
    assert [refusals(1, None), refusals(1, use), refusals(5, use)] == [1, 2, 5]
