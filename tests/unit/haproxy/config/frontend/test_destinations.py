"""Where HAProxy sends what the guard lets pass."""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings


def test_lanes_of_the_only_pool_are_looked_for_by_name_those_that_take_the_most_first() -> None:
    guarded = GuardedPools(names={"main": "evm"}, policies={"evm": compile_policy(load_policy("evm").policy)})
    traffic = {"main": adapters()["evm"].traffic}
    config = build(
        GatewaySpec(Settings(), ("main",), traffic, Paths(directory=Path("/state/haproxy")), guarded)
    )
    places = [line[1] for line in config.frontends[0].lines if line[0] == "use_backend"]
    named = [place for place in places if str(place).startswith("pool_main") and "%" not in str(place)]
    lanes = ("eth_sendRawTransactionSync", "write", "eth_getLogs", "heavy")
    # While the nodes with old blocks or receipts are down, these get lookups by hash, and calls for old receipts.
    # While the archive nodes are down, the lanes with pruned nodes get state and traces by hash.
    by_hash = ("heavy", "heavy", "heavy", "heavy.debug", "heavy.trace")
    diverted = [f"pool_main:{lane}" for lane in (*by_hash, *["blocks"] * 2, *["heavy"] * 2)]
    assert named == ["pool_main", *diverted, *(f"pool_main:{lane}" for lane in lanes), "pool_main"]
