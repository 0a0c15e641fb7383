"""Routes of services as maps: looked up as HAProxy does it, they give what the reference gives."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import to_text
from nodegate.haproxy.config.maps import route_entries
from nodegate.haproxy.config.service_routes.maps import (
    BUCKET_COUNT,
    BUCKETS,
    SERVICE_GLOBS,
    SERVICES,
    access_entries,
    location_entries,
    maps_of,
    services_of,
)
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.routes import PlacedRoute, Redirect, RouteActions, Variant
from nodegate.settings.sections import Settings
from support.dataplane.fabio_lookup import lookup


def route(place: str, pool: str, **treatment: Any) -> PlacedRoute:
    slash = place.index("/")
    how = RouteActions(**treatment)
    return PlacedRoute(host=place[:slash], path=place[slash:], variants=(Variant(pool=pool, treatment=how),))


def by_maps(routes: list[PlacedRoute], host: str, path: str, settings: Settings) -> str | None:
    """What HAProxy's lookups give: the longest prefix, then the first expression, then the path alone."""
    services = services_of(routes, settings)
    maps = maps_of(services, GuardedPools())
    plain = maps.get(SERVICES, {})
    globs = maps.get(SERVICE_GLOBS, {})

    def longest(place: str) -> str | None:
        keys = [key for key in plain if place.startswith(key)]
        return plain[max(keys, key=len)] if keys else None

    def first(place: str) -> str | None:
        return next((value for pattern, value in globs.items() if re.search(pattern, place)), None)

    bare = re.sub(r":[0-9]+$", "", host)
    hosts = [re.sub(r":80$", "", host)] if services.ports else []
    hosts += [] if services.rules.exact_port else [bare]
    for number, name in enumerate(hosts):
        found = longest(name + path) or (first(name + path) if number == len(hosts) - 1 else None)
        if found is not None:
            return found
    return longest(path)


_hosts = ["", "a.com", "*.a.com", "*a.com", "b.a.com", "{a,b}.com", "[ab].com", "a.com:81", "?.com", "*"]
_place = st.builds(
    lambda host, path: host + path, st.sampled_from(_hosts), st.sampled_from(["/", "/x", "/x/", "/x/y", "/y"])
)


@settings(max_examples=200)
@given(
    st.lists(_place, unique=True, max_size=9),
    st.sampled_from(["a.com", "b.a.com", "a.com:81", "a.com:80", "b.com", "c.org", "a.com:99"]),
    st.sampled_from(["/", "/x", "/xx", "/x/", "/x/y/z", "/y"]),
    st.booleans(),
)
def test_the_maps_lead_where_the_reference_leads(
    places: list[str], host: str, path: str, strict: bool
) -> None:
    document = Settings.model_validate({"fabio": {"strict": strict}})
    routes = [route(place, f"p{number}") for number, place in enumerate(places)]
    services = services_of(routes, document)
    wanted = lookup(routes, host, path, services.rules)
    found = by_maps(routes, host, path, document)
    assert wanted is None or isinstance(wanted, PlacedRoute)
    assert found == (None if wanted is None else f"{wanted.variants[0].pool}/0")


def test_nothing_of_it_stands_in_the_configuration_without_services(tmp_path: Path) -> None:
    paths = Paths(directory=tmp_path)
    without = to_text(build(GatewaySpec(Settings(), (), {}, paths)))
    assert "services" not in without
    assert "normalize-uri" not in without
    assert "experimental" not in without


def test_options_that_no_route_uses_cost_nothing(tmp_path: Path) -> None:
    document = Settings()
    paths = Paths(directory=tmp_path)
    plain = to_text(
        build(
            GatewaySpec(document, ("p",), {}, paths, services=services_of([route("a.com/", "p")], document))
        )
    )
    for word in ("treatments", "strips", "route_access", "lots", "service_globs", "redirect", "userlist"):
        assert word not in plain
    assert "maps/services.map" in plain


def test_pools_of_services_have_their_own_routes_only_and_main_takes_the_rest() -> None:
    document = Settings.model_validate({"pools": {"fixed": {"paths": ["/f"]}}})
    services = services_of([route("a.com/", "web")], document)
    gateway = GatewaySpec(
        document, ("web", "main", "plain"), {}, Paths(directory=Path("/state")), services=services
    )
    assert route_entries(gateway) == {
        "*": "main/0",
        "/f/": "fixed/1",
        "/plain/": "plain/1",
    }


def test_lots_are_drawn_in_proportion() -> None:
    shared = PlacedRoute(
        host="",
        path="/",
        variants=(
            Variant(pool="a", share=0.1),
            Variant(pool="b", share=0.9, treatment=RouteActions(strip="/x")),
        ),
    )
    lots = list(maps_of(services_of([shared], Settings()), GuardedPools())[BUCKETS].values())
    assert len(lots) == BUCKET_COUNT
    assert lots.count("a/0") == BUCKET_COUNT // 10


def test_a_pattern_of_a_redirect_in_pieces() -> None:
    assert location_entries("http://a.com") == {"a": "http://a.com/"}
    assert location_entries("http://a.com/$path") == {"a": "http://a.com", "x": "path", "query": "1"}
    assert location_entries("https://$host/b$path?q=1") == {
        "a": "https://",
        "x": "host",
        "b": "/b",
        "y": "path",
        "c": "?q=1",
    }
    assert location_entries("/b") == {"a": "/b"}


def test_an_address_is_found_in_the_smallest_network_that_any_list_knows() -> None:
    lists = {
        "wide": RouteActions(allow=("10.0.0.0/8",)),
        "narrow": RouteActions(deny=("10.1.0.0/16", "::1/128")),
        "shut": RouteActions(closed="why", allow=("1.1.1.1/32",)),
        "none": RouteActions(strip="/x"),
    }
    networks, access = access_entries(lists)
    assert set(networks) == {"10.0.0.0/8", "10.1.0.0/16", "::1/128"}
    inner = networks["10.1.0.0/16"]
    outer = networks["10.0.0.0/8"]
    six = networks["::1/128"]
    assert set(access) == {f"wide/{inner}", f"wide/{outer}", f"narrow/{inner}", f"narrow/{six}"}


def test_a_treatment_is_named_by_what_it_does() -> None:
    assert RouteActions().id == ""
    assert RouteActions(strip="/a").id == RouteActions(strip="/a").id != RouteActions(prepend="/a").id
    one = RouteActions(redirect=Redirect(code=301, url="/a"))
    two = RouteActions(redirect=Redirect(code=302, url="/a"))
    assert one.id != two.id
