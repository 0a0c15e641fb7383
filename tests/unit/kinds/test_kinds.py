"""What each kind of full node has, so that no tool stops at it. `http` is any service: nothing is known of it."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.kinds import PACKAGE, adapter_of, adapters, conventions_of, package_of, typical_request
from nodegate.kinds.policies import load_policy
from nodegate.nodes.neighbours.values import NodeKind

KINDS = [kind for kind in adapters() if package_of(kind) == PACKAGE and kind != "http"]
ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("kind", KINDS)
def test_a_kind_of_full_node_has_what_all_tools_need(kind: str) -> None:
    conventions = conventions_of(kind)
    has = {
        "a usual port": conventions.port is not None,
        "an active policy": conventions.guarded and load_policy(kind).policy.methods.keys() - {"health"},
        "a limit for lag": adapter_of(kind).criteria.max_lag is not None,
        "a question for checks and trials": typical_request(kind),
        "neighbours, or where they are": kind in set(NodeKind) or conventions.peers != "",
        "a name for owners": conventions.label != "",
        "a section in the manual": f"\n## {kind}\n" in (ROOT / "docs/reference/node-kinds.md").read_text(),
    }
    assert [what for what, there in has.items() if not there] == []
