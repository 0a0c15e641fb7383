"""Which instances count, by Consul's own checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from nodegate.nodes.catalog import Check, Instance
from nodegate.nodes.fabio.instance import instance_health, parse_scalar, read_instance
from nodegate.settings.fabio import FabioSettings
from support.dataplane.fabio_rig import instance


def own(*statuses: str) -> list[Check]:
    return [
        Check(id=f"own-{number}", name=f"own {number}", status=status, service_id="web-1")
        for number, status in enumerate(statuses)
    ]


def serf(status: str = "passing") -> Check:
    return Check(id="serfHealth", name="Serf Health Status", status=status)


@pytest.mark.parametrize(
    ("statuses", "options", "serves"),
    [
        (["passing"], {}, True),
        (["warning"], {}, False),
        (["critical"], {}, False),
        (["unknown"], {}, False),
        (["passing", "critical"], {}, True),
        (["passing", "critical"], {"checks_required": "all"}, False),
        (["passing", "warning"], {"checks_required": "all"}, False),
        (["passing", "passing"], {"checks_required": "all"}, True),
        (["warning"], {"service_status": ("passing", "warning")}, True),
        (["passing", "warning"], {"service_status": ("passing", "warning"), "checks_required": "all"}, True),
        (["warning", "critical"], {"service_status": ("passing", "warning")}, True),
        (
            ["warning", "critical"],
            {"service_status": ("passing", "warning"), "checks_required": "all"},
            False,
        ),
        (["unknown"], {"service_status": ("passing", "unknown")}, True),
        (["critical"], {"service_status": ("critical",)}, True),
    ],
)
def test_one_or_all_checks_and_the_wanted_statuses(
    statuses: Sequence[str], options: dict[str, Any], serves: bool
) -> None:
    found = instance_health(
        instance("web", checks=own(*statuses), node_checks=(serf(),)), FabioSettings(**options)
    )
    assert (not found.failing) is serves
    assert not found.maintenance


def test_an_instance_without_its_own_check_is_flagged_as_unchecked() -> None:
    assert instance_health(instance("web", checks=(), node_checks=(serf(),)), FabioSettings()).unchecked
    published = (Check(id="_nodegate_verdict:web-1", name="verdict", status="passing", service_id="web-1"),)
    assert instance_health(instance("web", checks=published), FabioSettings()).unchecked


def test_a_lost_consul_node_takes_its_instances_along() -> None:
    found = instance_health(instance("web", node_checks=(serf("critical"),)), FabioSettings())
    assert "serfHealth" in found.failing
    assert not instance_health(instance("web", node_checks=(serf("warning"),)), FabioSettings()).failing


def test_another_check_of_the_consul_node_does_not_count() -> None:
    disk = Check(id="disk", name="disk", status="critical")
    assert not instance_health(instance("web", node_checks=(serf(), disk)), FabioSettings()).failing


@pytest.mark.parametrize(
    "maintenance",
    [
        {"node_checks": (serf(), Check(id="_node_maintenance", name="m", status="critical"))},
        {"checks": [*own("passing"), Check(id="_service_maintenance:web-1", name="m", status="critical", service_id="web-1")]},
    ],
)  # fmt: skip
def test_maintenance_is_an_operators_intent_and_not_a_failure(maintenance: dict[str, Any]) -> None:
    found = instance_health(instance("web", **maintenance), FabioSettings())
    assert (found.maintenance, found.failing) == (True, "")


def test_the_reason_names_the_checks() -> None:
    found = instance_health(instance("web", checks=own("critical", "warning")), FabioSettings())
    assert found.failing == "Consul check 'own 0' is critical; Consul check 'own 1' is warning"


def faults(one: Instance, **options: Any) -> tuple[str, ...]:
    return read_instance(one, FabioSettings(**options)).faults


def test_conflicting_tags_and_ineffective_meta_are_reported_as_faults() -> None:
    tags = ("urlprefix-/a proto=https", "urlprefix-/b")
    (fault,) = faults(instance("web", *tags))
    assert fault.endswith("its tags disagree on proto; HTTPS is used")
    (fault,) = faults(instance("web", "urlprefix-/", meta={"nodegate-weight": "7"}))
    assert "meta nodegate-weight has no effect on a service with routing tags" in fault
    (fault,) = faults(instance("web", "urlprefix-/", meta={"nodegate-max_batch": "x"}))
    assert fault.endswith("meta max_batch: 'x' is not valid")


def test_the_first_of_two_tags_that_offer_the_same_counts() -> None:
    twice = ("urlprefix-/a strip=/a", "urlprefix-/a strip=/b")
    draft = read_instance(instance("web", *twice), FabioSettings())
    assert [tag.text for tag in draft.routing] == ["strip=/b"]
    assert "another tag offers the same route, with strip=/b; that one is used" in draft.faults[0]
    assert faults(instance("web", "urlprefix-/a", "urlprefix-/a")) == ()


def test_a_host_name_for_https_is_the_nodes_and_its_address_stays() -> None:
    def node(tag: str, address: str = "10.0.0.1") -> tuple[str, str | None]:
        found = read_instance(instance("web", tag, port=443, address=address), FabioSettings()).node
        assert found is not None
        return found.url, found.address

    assert node("urlprefix-/ proto=https host=in.example") == ("https://in.example:443", "10.0.0.1")
    assert node("urlprefix-/ host=in.example") == ("http://10.0.0.1:443", None)
    for host in ("dst", "10.0.0.7", "in.example:444"):
        assert node(f"urlprefix-/ proto=https host={host}") == ("https://10.0.0.1:443", None)
    assert node("urlprefix-/ proto=https host=in.example", "a.example") == ("https://a.example:443", None)


@pytest.mark.parametrize(
    ("meta", "words"),
    [
        ({"headers": '["X"]'}, 'meta nodegate-headers: write {"NAME": "VALUE"}'),
        ({"tls_verify": "no"}, "meta nodegate-tls_verify: 'no' is neither true nor false"),
        ({"tier": "0"}, "meta nodegate-tier: '0' is not a number from 1 to 9"),
        ({"pool": "a b"}, "meta nodegate-pool: 'a b' is not a valid name"),
    ],
)
def test_meta_that_cannot_be_meant_so_are_named(meta: dict[str, str], words: str) -> None:
    given = {"nodegate-kind": "iri"} | {f"nodegate-{name}": text for name, text in meta.items()}
    (fault,) = faults(instance("web", meta=given))
    assert fault == f"service 'web', instance 'web-1': {words}"


def test_meta_options_are_parsed_as_booleans_numbers_or_strings() -> None:
    texts = ("true", "false", "-7", "0", "07", "1" * 16, "1" * 17, "yes")
    assert [parse_scalar(text) for text in texts] == [
        True,
        False,
        -7,
        0,
        "07",
        int("1" * 16),
        "1" * 17,
        "yes",
    ]


def test_the_balancer_for_iri_before_this_one_is_understood() -> None:
    tags = (
        "haproxy.maxconn=5",
        "haproxy.maxconnpow=2",
        "haproxy.scheme=https",
        "haproxy.sslverify=1",
        "haproxy.pow=only",
    )
    node = read_instance(instance("iri", *tags), FabioSettings()).node
    assert node is not None
    assert (node.kind, node.pool, node.maxconn, node.tls_verify, node.url[:5]) == (
        "iri",
        "pow",
        5,
        True,
        "https",
    )
    assert dict(node.options) == {"pow": True, "maxconn_pow": 2}
    (fault,) = faults(instance("iri", "haproxy.pow=maybe"))
    assert fault.endswith("expected one of false, true, only")
