from __future__ import annotations

import pytest

from nodegate.haproxy.config.backend.affinity import affinity_lines, has_affinity
from nodegate.kinds import adapters
from nodegate.model import Traffic
from nodegate.model.lanes import LaneConfig
from nodegate.settings.pools import PoolSettings


@pytest.mark.parametrize(("kind", "expected"), [("iri", True), ("evm", True), ("http", False)])
def test_clients_of_kinds_whose_nodes_differ_stay_with_one_node(kind: str, expected: bool) -> None:
    assert has_affinity(PoolSettings(), adapters()[kind].traffic) is expected


def test_the_setting_decides_over_the_kind_and_another_balance_over_both() -> None:
    differing = Traffic(affinity=True)
    assert not has_affinity(PoolSettings(affinity=False), differing)
    assert has_affinity(PoolSettings(affinity=True), Traffic())
    assert not has_affinity(PoolSettings(balance="roundrobin"), differing)


def test_proof_of_work_goes_to_the_node_that_is_free() -> None:
    shape = LaneConfig(concurrency=1, queue_timeout=20.0)
    assert ("balance", "hash", "var(txn.hash_key)") in affinity_lines(
        "sess.client_network", "main", "read", shape
    )
    stateless = LaneConfig(concurrency=1, queue_timeout=20.0, stateless=True)
    assert affinity_lines("sess.client_network", "main", "read", stateless) == (("balance", "leastconn"),)
