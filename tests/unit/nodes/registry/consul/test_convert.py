"""Services come back from an export with the names and the tags that they had."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.model import Intent, Node, Ownership, Provider, Source
from nodegate.nodes.catalog import Check, Instance
from nodegate.nodes.registry.consul.convert import import_services, service_definitions
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import ProbeSettings
from support.dataplane.fabio_rig import instance

COMMANDS = """\
route add shop /shop http://10.0.0.1:80/
route add blog /blog http://10.0.0.1:80/ tags "blue"
route add blog /old http://new.example/ opts "redirect=301"
"""


def node(name: str, pool: str, source: Source = Source.SERVICE, port: int = 80) -> Node:
    return Node(id=name, url=f"http://10.0.0.1:{port}", kind="http", pool=pool, source=source)


def exported(*nodes: Node) -> dict[str, tuple[str, list[str]]]:
    document = service_definitions(nodes, COMMANDS, RegistrySettings(), ProbeSettings(), "urlprefix-")
    return {one["id"]: (one["name"], one["tags"]) for one in document["services"]}


@pytest.mark.parametrize(
    ("shop", "blog"),
    [("shop", "blog"), ("shop.http", "blog.http"), ("web", "web")],
    ids=["pools of their names", "pools of another kind too", "one pool by their meta"],
)
def test_two_services_of_one_address_keep_their_names_and_tags(shop: str, blog: str) -> None:
    assert exported(node("shop-1", shop), node("blog-1", blog)) == {
        "shop-1": ("shop", ["urlprefix-/shop"]),
        "blog-1": ("blog", ["urlprefix-/blog", "blue", "urlprefix-/old redirect=301,http://new.example/"]),
    }


def test_a_custom_id_and_pool_do_not_prevent_the_export_of_a_single_service() -> None:
    (found,) = service_definitions(
        [node("x", "web", port=81)],
        "route add shop /shop http://10.0.0.1:81/",
        RegistrySettings(),
        ProbeSettings(),
        "urlprefix-",
    )["services"]
    assert (found["name"], found["tags"]) == ("shop", ["urlprefix-/shop"])


def test_a_node_added_by_command_does_not_take_the_name_of_a_service_at_its_address() -> None:
    assert exported(node("own", "main", Source.REGISTRY)) == {"own": ("nodegate-http", ["main"])}


@pytest.mark.parametrize(
    ("tags", "left"),
    [
        ("a.com/x strip=/x", 'write hosts = ["a.com"], paths = ["/x"], strip_path = true below [pools.web] of nodegate.toml'),
        ("/x", 'write paths = ["/x"], strip_path = false below [pools.web] of nodegate.toml'),
        ("/x prepend=/y weight=0.2 allow=ip:10.0.0.0/8 host=dst",
         "only a Consul registry can hold it (access rules, prepend, host, weight=0.2)"),
        ("*.a.com/x strip=/y redirect=301,http://x/", "only a Consul registry can hold it (redirect, strip of another path, "
         "a host that is a pattern or has a port)"),
    ],
)  # fmt: skip
def test_an_import_reports_how_a_route_would_be_written_in_the_file(tags: str, left: str) -> None:
    taken = import_services([instance("web", f"urlprefix-{tags}")], FabioSettings())
    assert taken.warnings == (f"route {tags.split(maxsplit=1)[0]} to web: {left}",)
    assert [(node.id, node.source, node.version) for node in taken.nodes] == [("web-1", Source.REGISTRY, 0)]


def test_a_route_of_several_services_cannot_be_in_the_file() -> None:
    taken = import_services(
        [instance("web", "urlprefix-/x"), instance("shop", "urlprefix-/x")], FabioSettings()
    )
    assert [sentence.rpartition("(")[2] for sentence in taken.warnings] == ["several services share it)"] * 2


def test_a_node_registered_by_another_nodegate_keeps_its_id_even_if_its_check_fails() -> None:
    meta = {"nodegate-record": "own", "nodegate-digest": "x", "nodegate-kind": "iri"}
    failing = Check(id="c", name="c", status="critical", service_id="web-1")
    (node,) = import_services(
        [instance("web", meta=meta, checks=[failing])], FabioSettings(strict=True)
    ).nodes
    assert (node.id, node.failing, dict(node.options)) == ("own", "", {})


def test_a_node_that_leaves_is_not_exported_and_one_of_a_redirecting_service_keeps_its_tags() -> None:
    leaving = replace(node("gone", "web"), intent=Intent.REMOVE)
    redirecting = node("blog-2", "blog", port=82)
    assert exported(leaving, redirecting) == {
        "blog-2": ("blog", ["urlprefix-/old redirect=301,http://new.example/"])
    }


def test_a_routes_weight_and_scheme_become_options_of_its_tag_again() -> None:
    command = 'route add shop /x https://10.0.0.1:80 weight 0.2500 tags "a,b" opts "strip=/x"'
    (found,) = service_definitions(
        [node("shop-1", "shop")],
        f"\n{command}\n{command}\n",
        RegistrySettings(),
        ProbeSettings(),
        "urlprefix-",
    )["services"]
    assert found["tags"] == ["urlprefix-/x weight=0.2500 proto=https strip=/x", "a", "b"]
    assert (found["weights"], "nodegate-weight" in found["meta"]) == ({"passing": 100, "warning": 1}, False)


def test_a_node_round_trips_through_its_service_with_all_its_fields() -> None:
    plain = Node(id="n", url="http://192.0.2.1:14265", kind="iri", pool="main", weight=100)
    for node in (
        plain,
        replace(plain, url="https://192.0.2.1:443/path", tls_verify=False, tier=2, maxconn=7, weight=0),
        replace(
            plain,
            url="https://node.example:443",
            address="192.0.2.1",
            headers={"X-Key": "{key}"},
            key="env:A",
        ),
        replace(plain, kind="http", options={"path": "/health"}, provider=Provider(requests_per_day=1000)),
    ):
        # A pinned address only implies a third party, and the export states it.
        expected = replace(node, ownership=Ownership.THIRD_PARTY) if node.address else node
        document = service_definitions([node], "", RegistrySettings(), ProbeSettings(), "urlprefix-")
        (service,) = document["services"]
        there = Instance(
            service=service["name"],
            id=service["id"],
            node="consul-1",
            address=service["address"],
            port=service["port"],
            tags=tuple(service["tags"]),
            meta=service["meta"],
            weights_passing=service["weights"]["passing"],
        )
        assert import_services([there], FabioSettings()).nodes == (expected,)
