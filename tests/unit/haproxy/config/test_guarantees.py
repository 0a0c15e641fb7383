"""The operator is told which guarantees a pool lacks."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import PeerGateway, Sharing
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.static_config import missing_guarantees
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings

CLUSTER = Sharing(forwards=True, others=(PeerGateway(name="b", address="192.0.2.2:14268"),))


def notes(kind: str = "evm", pool: Any = (), *, only_paid: bool = False, **changes: Any) -> tuple[str, ...]:
    settings = Settings.model_validate({"pools": {"main": {"kind": kind, **dict(pool)}}})
    guarded = GuardedPools(names={"main": kind}, policies={kind: compile_policy(load_policy(kind).policy)})
    traffic = {"main": replace(adapters()[kind].traffic, only_paid=only_paid)}
    return missing_guarantees(
        GatewaySpec(settings, (), traffic, Paths(directory=Path("/s")), replace(guarded, **changes))
    )


@pytest.mark.parametrize("kind", ["evm", "rebased", "hornet", "iri", "bitcoin", "cometbft"])
def test_the_defaults_lack_nothing(kind: str) -> None:
    assert notes(kind) == notes(kind, sharing=CLUSTER) == ()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"names": {}}, "the policy is off"),
        ({"crowded": frozenset({"main"})}, "too many nodes"),
        ({"pool": {"affinity": False}}, "turns sticky sessions off"),
        ({"pool": {"balance": "roundrobin"}}, "turns sticky sessions off"),
        ({"pool": {"check_log_index": False}}, "`check_log_index` is off"),
        ({"only_paid": True}, "with only providers"),
        ({"kind": "rebased-graphql"}, "no [monotonic] table"),
        ({"kind": "beacon", "sharing": CLUSTER}, "not forwarded"),
    ],
)
def test_each_gap_names_its_pool_and_its_reason(arguments: dict[str, Any], reason: str) -> None:
    (note,) = notes(**arguments)
    assert note.startswith("pool main has no ")
    assert reason in note
