"""The definition of a node's service, as Consul takes it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.chains.rebased_grpc import RebasedGrpc
from nodegate.kinds import adapters
from nodegate.model import Instant, Node, NodeHealth, Status
from nodegate.nodes.catalog import Check, Instance
from nodegate.nodes.records.node import Records, StoredNode
from nodegate.nodes.registry.consul.nodes import RECORD_META_KEY, assemble
from nodegate.nodes.registry.consul.services import (
    DIGEST_META_KEY,
    HEALTH_CHECK_PREFIX,
    alias_definitions,
    definition,
    health_check,
    health_status,
)
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import ProbeSettings, Settings

NODE = Node(
    id="n1", url="https://10.0.0.1:14265/api", kind="iri", pool="main", weight=50, options={"pow": True}
)


def defined(node: Node = NODE, **settings: Any) -> dict[str, Any]:
    return definition(node, adapters()[node.kind], RegistrySettings(**settings), ProbeSettings())


def test_a_node_is_a_service_named_after_its_kind_with_everything_in_meta() -> None:
    found = defined()
    assert (found["ID"], found["Name"], found["Address"], found["Port"]) == (
        "nodegate-n1",
        "nodegate-iri",
        "10.0.0.1",
        14265,
    )
    assert found["Weights"] == {"Passing": 50, "Warning": 5}
    assert {key: text for key, text in found["Meta"].items() if key != DIGEST_META_KEY} == {
        RECORD_META_KEY: "n1",
        "nodegate-kind": "iri",
        "nodegate-pool": "main",
        "nodegate-scheme": "https",
        "nodegate-path": "/api",
        "nodegate-pow": "true",
    }


def test_the_name_is_the_operators_to_choose() -> None:
    assert defined(service="{kind}-{pool}")["Name"] == "iri-main"
    with pytest.raises(ValueError, match="kind"):
        RegistrySettings(service="{nonsense}")


def test_the_http_check_sends_the_kinds_first_probe_request() -> None:
    (check,) = defined()["Checks"]
    assert (check["HTTP"], check["Method"], check["Interval"]) == (
        "https://10.0.0.1:14265/api",
        "POST",
        "10s",
    )
    assert "getNodeInfo" in check["Body"]
    assert check["Header"]["X-IOTA-API-Version"] == ["1"]


@pytest.mark.parametrize(("keeps_slash", "target"), [(True, "/rpc/?a=1"), (False, "/rpc?a=1")])
def test_the_http_check_has_the_path_at_which_the_node_responds(keeps_slash: bool, target: str) -> None:
    node = Node(id="e", url="http://10.0.0.1/rpc/?a=1", kind="evm")
    found = definition(node, adapters()["evm"], RegistrySettings(), ProbeSettings(), keeps_slash=keeps_slash)
    assert found["Checks"][0]["HTTP"] == f"http://10.0.0.1{target}"
    assert found["Meta"]["nodegate-path"] == "/rpc/?a=1"


def test_the_http_check_of_a_rest_api_has_one_slash_before_its_route() -> None:
    (check,) = defined(Node(id="b", url="http://10.0.0.1/cl/", kind="beacon"))["Checks"]
    assert check["HTTP"].startswith("http://10.0.0.1/cl/eth/")


def test_the_http_check_of_an_evm_node_is_not_a_batch_because_some_nodes_refuse_those() -> None:
    (check,) = defined(Node(id="e", url="http://10.0.0.1:8545", kind="evm"))["Checks"]
    assert json.loads(check["Body"])["method"] == "eth_chainId"


def test_a_node_that_speaks_http_2_only_is_pinged() -> None:
    node = Node(id="g", url="https://10.0.0.1:50051", kind="rebased-grpc")
    (check,) = definition(node, RebasedGrpc(), RegistrySettings(), ProbeSettings())["Checks"]
    assert (check["H2PING"], check["H2PingUseTLS"]) == ("10.0.0.1:50051", True)
    assert "HTTP" not in check


def test_the_script_check_is_nodegate_check_with_the_nodes_options() -> None:
    (check,) = defined(Node(**{**_fields(NODE), "tls_verify": False}), check="script")["Checks"]
    assert check["Args"] == [
        "nodegate",
        "check",
        "https://10.0.0.1:14265/api",
        "--kind",
        "iri",
        "--timeout",
        "3",
        "--insecure",
        "-o",
        "pow=true",
    ]


def _fields(node: Node) -> dict[str, Any]:
    return {name: getattr(node, name) for name in Node.__dataclass_fields__}


def test_no_check_where_none_is_wanted_and_none_for_a_kind_that_is_not_installed() -> None:
    assert "Checks" not in defined(check="none")
    assert "Checks" not in definition(NODE, None, RegistrySettings(), ProbeSettings())


def test_the_digest_changes_with_the_definition_and_only_then() -> None:
    other = Node(**{**_fields(NODE), "weight": 51})
    assert (
        defined()["Meta"][DIGEST_META_KEY]
        == defined()["Meta"][DIGEST_META_KEY]
        != defined(other)["Meta"][DIGEST_META_KEY]
    )
    assert defined(check_interval=5)["Meta"][DIGEST_META_KEY] != defined()["Meta"][DIGEST_META_KEY]


def test_options_that_consul_cannot_hold_stay_out_of_meta() -> None:
    odd = Node(**{**_fields(NODE), "options": {"ключ": "x", "a b": "x", "long": "x" * 600, "good": 1}})
    assert {key for key in defined(odd)["Meta"] if key.startswith("nodegate-")} >= {"nodegate-good"}
    assert all(
        key.isascii() and " " not in key and len(text) <= 512 for key, text in defined(odd)["Meta"].items()
    )


def test_the_service_is_recognised_as_the_nodes_own() -> None:
    found = defined()
    instance = Instance(
        service=found["Name"],
        id=found["ID"],
        node="n",
        address=found["Address"],
        port=found["Port"],
        meta=found["Meta"],
        checks=(Check(id="service:nodegate-n1", name="c", status="passing", service_id="nodegate-n1"),),
    )
    records = Records(stored={"n1": StoredNode(node=NODE, agent="n")})
    assert assemble(records, [instance], FabioSettings()).nodes == (NODE,)


@pytest.mark.parametrize(
    ("status", "word"),
    [
        (Status.UP, "passing"),
        (Status.DEGRADED, "warning"),
        (Status.DOWN, "critical"),
        (Status.UNKNOWN, "critical"),
    ],
)
def test_node_health_maps_to_consuls_check_statuses(status: Status, word: str) -> None:
    verdict = NodeHealth(node_id="n1", status=status, since=Instant(0.0), reasons=("too far behind",))
    assert health_status(verdict) == (word, f"{status}: too far behind")
    check = health_check("nodegate-n1", verdict, RegistrySettings(verdict_ttl=30))
    assert (check["ID"], check["Status"], check["TTL"], check["ServiceID"]) == (
        f"{HEALTH_CHECK_PREFIX}nodegate-n1",
        word,
        "30s",
        "nodegate-n1",
    )


def test_a_node_that_was_never_evaluated_is_critical() -> None:
    assert health_status(None) == ("critical", "not evaluated yet")


def test_a_further_name_leads_to_where_clients_reach_the_gateway() -> None:
    settings = Settings.model_validate(
        {"gateway": {"listen": ["0.0.0.0:8080"]}, "cluster": {"address": "192.0.2.7", "service": "lb"}}
    )
    (found,) = alias_definitions(["shop"], settings, "g9")[0].values()
    assert (found["ID"], found["Address"], found["Port"]) == ("shop-g9", "192.0.2.7", 8080)
    assert found["Checks"][0]["AliasService"] == "lb-g9"
