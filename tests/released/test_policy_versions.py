"""A gateway with a new state directory can name its policies as 0.8.0 does, whose gateways forward clients only then."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from nodegate.common.settings import Settings
from nodegate.gateway.daemon.policies import Policies
from released.sources import sources_of

pytestmark = pytest.mark.scenario

KINDS = (
    "evm",
    "beacon",
    "iri",
    "hornet",
    "rebased",
    "rebased-grpc",
    "rebased-graphql",
    "cometbft",
    "bitcoin",
)
VERSIONS = """
import json, sys
from nodegate.enforcement.compiler import compile_policy
from nodegate.nodes.kinds.policies import load_policy
print(json.dumps({kind: compile_policy(load_policy(kind).policy).version for kind in sys.argv[1:]}))
"""


def test_each_shipped_policy_has_the_version_of_0_8_0_or_knows_it(tmp_path: Path) -> None:
    environment = {"PYTHONPATH": str(sources_of(Path(__file__).with_name("0.8.0")))}
    released = json.loads(subprocess.check_output([sys.executable, "-c", VERSIONS, *KINDS], env=environment))
    policies = Policies(Settings(), tmp_path, None, tmp_path / "guard.map")
    guarded = policies.guarded({kind: kind for kind in KINDS})
    known = {name: each.identity.earlier_version or each.version for name, each in guarded.policies.items()}
    assert known == released
