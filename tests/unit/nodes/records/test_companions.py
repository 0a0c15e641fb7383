"""A pool with `grpc = true`, its companion pool, and its nodes' companions."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.errors import BadDocument
from nodegate.model import Instant, Intent, Inventory, Node, Provider
from nodegate.model.trust import owner_of
from nodegate.nodes.records.companions import with_companions
from nodegate.nodes.records.pools import without_reserved_pools
from nodegate.settings.load import load_settings
from nodegate.settings.pools import routes_of
from nodegate.settings.sections import Settings

GRPC = 'grpc = true\nkind = "rebased"\n'
BOTH = "[pools.main]\n" + GRPC
NODE = Node(id="a", url="https://node.example.org/rpc", kind="rebased", labels={"grpc": "50051"})


def settings_of(folder: Path, text: str) -> Settings:
    (folder / "nodegate.toml").write_text(text)
    return load_settings(folder / "nodegate.toml", {}, try_files=False)


def derived(folder: Path, *nodes: Node) -> Inventory:
    return with_companions(Inventory(nodes=nodes, index=1, read_at=Instant(0)), settings_of(folder, BOTH))


@pytest.mark.parametrize(
    ("label", "url"),
    [
        ("50051", "http://node.example.org:50051"),
        ("443", "https://node.example.org"),
        ("https://grpc.example.org/", "https://grpc.example.org"),
    ],
)
def test_the_label_is_a_port_or_a_url(tmp_path: Path, label: str, url: str) -> None:
    node = replace(NODE, labels={"grpc": label}, intent=Intent.DRAIN, tier=2)
    _, companion = derived(tmp_path, node).nodes
    assert (companion.url, companion.pool, companion.intent, companion.tier) == (
        url,
        "main.grpc",
        Intent.DRAIN,
        2,
    )


@pytest.mark.parametrize(
    "nodes",
    [
        *(
            [replace(NODE, labels={"grpc": each})]
            for each in ("yes", "70000", "http://a.example/path", "ftp://a")
        ),
        [replace(NODE, provider=Provider(requests_per_day=5))],
        [NODE, Node(id="a.grpc", url="http://192.0.2.1:50051", kind="rebased-grpc", pool="old")],
    ],
)
def test_a_node_that_can_get_no_companion_is_reported_and_keeps_serving(
    tmp_path: Path, nodes: list[Node]
) -> None:
    inventory = derived(tmp_path, *nodes)
    assert list(inventory.nodes) == nodes
    assert [fault.startswith("node 'a': its gRPC is not served") for fault in inventory.faults] == [True]


def test_a_volunteers_companion_has_its_owner_and_its_checked_address(tmp_path: Path) -> None:
    node = replace(NODE, id="x" * 63, address="192.0.2.7", labels={"grpc": "https://other.example.org"})
    (companion,) = (each for each in derived(tmp_path, node).nodes if each is not node)
    assert (companion.is_third_party, owner_of(companion), companion.address) == (
        True,
        owner_of(node),
        node.address,
    )
    assert len(companion.id) == 63


def test_the_companion_pool_inherits_what_its_own_table_does_not_set(tmp_path: Path) -> None:
    settings = settings_of(
        tmp_path,
        '[gateway]\nkey_required = true\nkeyless_pools = ["iota"]\n'
        '[pools.iota]\nkind = "rebased"\ngrpc = true\nhosts = ["iota.example.org"]\nretries = 1\nmax_lag = 7\nupstream_path = "/rpc"\n'
        '[pools."iota.grpc"]\nretries = 2\n',
    )
    companion = settings.pool("iota.grpc")
    assert (companion.retries, companion.max_lag, companion.upstream_path) == (2, 7, "")
    assert all(
        route.startswith("iota.example.org/iota.grpc.v1.") for route in routes_of("iota.grpc", companion)
    )
    assert not settings.gateway.requires_key("iota.grpc")


@pytest.mark.parametrize(
    ("text", "line", "message"),
    [
        (BOTH.replace("rebased", "evm"), 2, "is only for rebased nodes"),
        ('[pools."main.grpc"]\n', 1, "is reserved"),
        ("[pools.main]\ngrpc = true\n", 2, 'set kind = "rebased" too'),
        (f"{BOTH}[pools.test]\n{GRPC}", 5, "already leads to pool 'main.grpc'"),
        (f'{BOTH}[pools.test]\n{GRPC}hosts = ["test.example.org"]\npolicy = "p.toml"\n', 5, "another policy"),
    ],
)
def test_contradicting_settings_are_errors_at_their_line(
    tmp_path: Path, text: str, line: int, message: str
) -> None:
    with pytest.raises(BadDocument) as error:
        settings_of(tmp_path, text)
    assert {(fault.line, message in fault.message) for fault in error.value.faults} == {(line, True)}


def test_a_discovered_node_cannot_found_a_pool_with_a_companions_name(tmp_path: Path) -> None:
    nodes = tuple(Node(id=pool, url="http://192.0.2.1", kind="evm", pool=pool) for pool in ("a", "a.grpc"))
    found = without_reserved_pools(
        Inventory(nodes=nodes, index=1, read_at=Instant(0)), settings_of(tmp_path, "")
    )
    assert ([node.id for node in found.nodes], len(found.faults)) == (["a"], 1)
