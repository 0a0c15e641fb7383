"""The policy that an explained request was under."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.web.api.requests import _policy_of
from support.daemon.daemon_double import MemoryPolicies
from support.dataplane.access_lines import line

[OF_KIND] = MemoryPolicies("iri").in_use()
OWN = replace(OF_KIND, pools=("vip",), own=True)
OTHER = replace(OF_KIND, kind="evm", pools=("vip",))


@pytest.mark.parametrize(
    ("pool", "kind", "found"),
    [("main", "iri", OF_KIND), ("vip", "iri", OWN), ("gone", "iri", OF_KIND), ("vip", "http", None)],
)
def test_a_request_was_under_the_policy_of_its_pool_or_else_of_its_kind(
    pool: str, kind: str, found: object
) -> None:
    for in_use in ([OF_KIND, OWN, OTHER], [OTHER, OWN, OF_KIND]):
        assert _policy_of(line(pool=pool, kind=kind), in_use) is found
