"""Carrying a plan out against a Neutron that says what a test wants."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.model import Instant
from nodegate.openstack import purging
from nodegate.openstack.purgeplan import Kind, Resource, Selection, plan
from nodegate.openstack.purging import MAX_ATTEMPTS, Deletion, purge

sdk = pytest.importorskip("openstack.exceptions")


def made(kind: Kind, name: str, *, uses: tuple[Resource, ...] = (), **more: Any) -> Resource:
    keys = frozenset(each.key for each in uses)
    return Resource(kind=kind, id=name, name=name, project_id="p", uses=keys, **more)


NETWORK = made(Kind.NETWORK, "net")
SUBNET = made(Kind.SUBNET, "sub", part_of=NETWORK.key, cascades=True)
PORT = made(Kind.PORT, "port", uses=(NETWORK,))


class Neutron:
    """Takes everything away, except where `answers` has errors for it, by id: one for each try."""

    def __init__(self, **answers: list[type[Exception]]) -> None:
        self.answers = answers
        self.asked = list[str]()

    def __getattr__(self, method: str) -> Callable[..., None]:
        def call(name: str, **_: object) -> None:
            self.asked.append(f"{method} {name}")
            if self.answers.get(name):
                raise self.answers[name].pop(0)("no")

        return call


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(purging, "INITIAL_BACKOFF", 0.0)


def run(
    neutron: Neutron, *resources: Resource, stop: Callable[[], bool] = lambda: False
) -> tuple[dict[str, tuple[Deletion, str]], list[str]]:
    """The outcome and the reason by name, and what progress heard of."""
    wanted = plan(resources, Selection(), project_id="p", project="p", now=Instant(0.0))
    heard: list[str] = []
    results = purge(
        SimpleNamespace(network=neutron),
        wanted,
        workers=2,
        stop=stop,  # type: ignore[arg-type]
        progress=lambda result: heard.append(result.resource.name),
    )
    return {each.resource.name: (each.outcome, each.why) for each in results}, heard


def test_a_subnet_goes_along_with_its_network_after_the_ports() -> None:
    neutron = Neutron()
    results, heard = run(neutron, NETWORK, SUBNET, PORT)
    assert neutron.asked == ["delete_port port", "delete_network net"]
    assert set(results.values()) == {(Deletion.DELETED, "")}
    assert heard == ["port", "net", "sub"]


def test_conflicts_are_retried_while_deletions_make_progress() -> None:
    neutron = Neutron(net=[sdk.ConflictException], port=[sdk.ConflictException])
    results, _ = run(neutron, NETWORK, PORT, made(Kind.ROUTER, "r"))
    assert {outcome for outcome, _ in results.values()} == {Deletion.DELETED}
    stuck = Neutron(net=[sdk.ConflictException] * 9)
    results, heard = run(stuck, NETWORK, SUBNET)
    assert results == {
        "net": (Deletion.STAYED, "no"),
        "sub": (Deletion.STAYED, "network net was not deleted"),
    }
    assert (stuck.asked, heard) == (["delete_network net"], [])


def test_a_resource_that_cannot_be_deleted_keeps_what_it_uses() -> None:
    neutron = Neutron(address=[sdk.ForbiddenException])
    results, _ = run(neutron, NETWORK, PORT, made(Kind.FLOATING_IP, "address", uses=(PORT,)))
    assert neutron.asked == ["delete_ip address"]
    assert results["port"] == (Deletion.STAYED, "used by floating-ip address, which is kept")


def test_a_busy_server_is_retried_a_few_times() -> None:
    for failures, outcome in ((MAX_ATTEMPTS - 1, Deletion.DELETED), (MAX_ATTEMPTS, Deletion.STAYED)):
        neutron = Neutron(port=[sdk.HttpException] * failures)
        assert run(neutron, PORT)[0]["port"][0] is outcome
        assert len(neutron.asked) == MAX_ATTEMPTS


def test_a_resource_deleted_by_someone_else_counts_as_gone() -> None:
    assert run(Neutron(port=[sdk.NotFoundException]), PORT)[0] == {"port": (Deletion.GONE, "")}


def test_nothing_is_begun_after_a_stop() -> None:
    neutron = Neutron()
    results, heard = run(neutron, NETWORK, PORT, stop=lambda: bool(neutron.asked))
    assert (neutron.asked, heard) == (["delete_port port"], ["port"])
    assert results["net"] == (Deletion.STAYED, "stopped before its turn")


def test_things_of_one_router_are_taken_away_in_turn() -> None:
    neutron = Neutron()
    router = made(Kind.ROUTER, "r")
    interfaces = [made(Kind.ROUTER_INTERFACE, f"i{place}", worker="r", uses=(router,)) for place in range(3)]
    assert len(purging._chains([*interfaces, PORT])) == 2
    run(neutron, router, *interfaces)
    assert neutron.asked == ["remove_interface_from_router r"] * 3 + ["delete_router r"]


def test_only_what_goes_along_with_something_of_the_plan_is_left_to_that() -> None:
    router = made(Kind.ROUTER, "r")
    alone = made(Kind.RBAC, "b", part_of=("network", "kept"), cascades=True)
    route = made(Kind.ROUTE, "routes", uses=(router,), part_of=router.key)
    neutron = Neutron()
    run(neutron, router, route, alone)
    assert sorted(neutron.asked) == ["delete_rbac_policy b", "delete_router r", "update_router routes"]
