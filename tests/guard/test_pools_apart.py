"""Two pools of one kind under two documents: what one says is nothing to the other."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from guard.engines import HONEST, Native, Reference
from nodegate.daemon.policies import Policies
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.kinds.policies import load_policy
from nodegate.settings.sections import Settings

METHODS = {
    "iri": ("getNodeInfo", "getTips", "attachToTangle", "wereAddressesSpentFrom"),
    "evm": ("eth_blockNumber", "eth_chainId", "eth_getBalance", "eth_call"),
}
UPGRADE = ("GET", b"/", [*HONEST, ("Upgrade", b"websocket"), ("Connection", b"Upgrade")])

documents = st.fixed_dictionaries(
    {
        "websocket": st.booleans(),
        "denied": st.frozensets(st.integers(0, 3)),
        "per_10s": st.integers(1000, 90_000),
        "network": st.integers(0, 255),
    }
)
Choice = Mapping[str, object]


class NoDriver:
    """Policies that are never applied need no data plane."""

    async def set_policies(self, guarded: GuardedPools) -> str:
        raise NotImplementedError

    async def obeys(self, policy: str, version: str) -> bool:
        raise NotImplementedError


def text(kind: str, choice: Choice) -> str:
    """A policy document."""
    denied = choice["denied"]
    assert isinstance(denied, frozenset)
    methods = "".join(
        f"[methods.{name}]\ndeny = {str(number in denied).lower()}\n"
        for number, name in enumerate(METHODS[kind])
    )
    return (
        f'kind = "{kind}"\n[head]\nhttp = ["get", "post"]\nwebsocket = {str(choice["websocket"]).lower()}\n'
        f"[budget]\nper_10s = {choice['per_10s']}\n[client]\ndenied = ['10.{choice['network']}.0.0/16']\n{methods}"
    )


def guarded(kind: str, place: Path, **pools: Choice | None) -> GuardedPools:
    """A gateway's policies with these pools, each with its document; None: the kind's."""
    chosen: dict[str, object] = {}
    for pool, choice in pools.items():
        file = place / f"{pool}.toml"
        if choice is not None:
            file.write_text(text(kind, choice))
        chosen[pool] = {"kind": kind, "policy": "default" if choice is None else str(file)}
    found = Policies(Settings.model_validate({"pools": chosen}), place / "policies", NoDriver())
    result = found.guarded(dict.fromkeys(pools, kind))
    assert found.faults == ()
    return result


def part_of(pool: str, gateway: GuardedPools) -> dict[str, dict[str, str]]:
    """All that HAProxy looks up for requests of one pool."""
    name = gateway.names[pool]
    return {
        map_name: {
            key: value
            for key, value in entries.items()
            if map_name.endswith(f"-{name}") or key == name or key.startswith((f"{name}/", f"{name}|"))
        }
        for map_name, entries in gateway.maps().items()
        if "-" not in map_name or map_name.endswith(f"-{name}")
    }


@pytest.mark.parametrize("kind", sorted(METHODS))
@settings(max_examples=15, suppress_health_check=list(HealthCheck))
@given(mine=documents, theirs=st.none() | documents)
def test_a_pools_verdicts_depend_on_its_own_document_alone(
    kind: str, mine: Choice, theirs: Choice | None
) -> None:
    with tempfile.TemporaryDirectory(prefix="pools-") as directory:
        place = Path(directory)
        both = guarded(kind, place, mine=mine, theirs=theirs)
        alone = guarded(kind, place, mine=mine)
        assert part_of("mine", both) == part_of("mine", alone)
        files = {"mine": place / "mine.toml", "theirs": None if theirs is None else place / "theirs.toml"}
        for pool, file in files.items():
            _assert_matches_reference(kind, pool, both, Reference(load_policy(kind, file).policy))


def _assert_matches_reference(kind: str, pool: str, gateway: GuardedPools, reference: Reference) -> None:
    """The guard's program for the pool in HAProxy's map says what the reference says by the pool's document."""
    engine = Native(gateway.names[pool], gateway.maps()["guard"])
    assert engine.whole(*UPGRADE, b"") == reference.whole(*UPGRADE, b"")
    for name in METHODS[kind]:
        call = (
            {"command": name} if kind == "iri" else {"jsonrpc": "2.0", "id": 1, "method": name, "params": []}
        )
        body = json.dumps(call).encode()
        assert engine.body(body) == reference.body(body)
