"""The rules for routes of services: each part is there for the routes that need it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import to_text
from nodegate.haproxy.config.service_routes.maps import services_of
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.routes import PlacedRoute, Redirect, RouteActions, Variant
from nodegate.settings.sections import Settings

PLAIN = PlacedRoute(host="a.com", path="/", variants=(Variant(pool="web", treatment=RouteActions()),))
SHARED = PlacedRoute(host="a.com", path="/", variants=(*PLAIN.variants, *PLAIN.variants))


def treated(**treatment: Any) -> PlacedRoute:
    how = RouteActions(**treatment)
    return PlacedRoute(host="a.com", path="/", variants=(Variant(pool="web", treatment=how),))


def text_of(*routes: PlacedRoute, **document: Any) -> str:
    settings = Settings.model_validate(document)
    paths = Paths(directory=Path("/state/haproxy"))
    return to_text(build(GatewaySpec(settings, ["web"], {}, paths, services=services_of(routes, settings))))


@pytest.mark.parametrize(
    ("needs", "part"),
    [
        (SHARED, "/lots.map"),
        (treated(strip="/x"), "/treatments.map"),
        (treated(redirect=Redirect(code=301, url="https://b.com/")), "redirect location"),
        (PlacedRoute(host="*.a.com", path="/", variants=PLAIN.variants), "/service_globs.map"),
    ],
)
def test_a_part_of_the_rules_is_there_only_for_routes_that_need_it(needs: PlacedRoute, part: str) -> None:
    assert part in text_of(needs)
    assert part not in text_of(PLAIN)


@pytest.mark.parametrize(
    ("matcher", "by_prefix", "lower"),
    [("prefix", True, False), ("iprefix", True, True), ("glob", False, False)],
)
def test_paths_are_compared_as_the_matcher_says(matcher: str, by_prefix: bool, lower: bool) -> None:
    text = text_of(PLAIN, fabio={"matcher": matcher})
    assert ("/services.map" in text) is by_prefix
    assert ("/service_globs.map" in text) is not by_prefix
    assert (",lower]" in text) is lower


def test_a_pool_that_only_services_make_goes_round_its_nodes() -> None:
    assert "balance roundrobin" in text_of(PLAIN)
    assert "balance roundrobin" not in text_of(PLAIN, pools={"web": {"kind": "http"}})


def test_forwarding_headers_count_only_from_a_trusted_proxy() -> None:
    def said(text: str) -> list[str]:
        reads = (line for line in text.splitlines() if "req.fhdr(" in line)
        return [line for line in reads if "ookie" not in line and "req.fhdr(traceparent)" not in line]

    lines = said(text_of(PLAIN, fabio={"trusted_proxies": ["10.0.0.0/8"]}))
    assert lines
    assert all(
        "if { src -m ip 10.0.0.0/8 }" in line or "if { var(txn.trusted) -m found }" in line for line in lines
    )
    assert not said(text_of(PLAIN))
