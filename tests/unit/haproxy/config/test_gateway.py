"""What the rules have to know of the whole gateway."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.contract.variables import Var
from support.dataplane.guarded import gateway, guarded, policy

IRI = policy("iri")
EVM = policy("evm")


def test_a_gateway_is_uniform_when_one_policy_holds_for_all_its_pools() -> None:
    def found(*pools: str, **names: str) -> tuple[bool, bool]:
        policies = GuardedPools(names=names, policies={"iri": IRI, "evm": EVM})
        made = replace(gateway(policies), others=pools)
        return made.all_guarded, made.uniform

    assert found("a", "b", a="iri", b="iri") == (True, True)
    assert found("a", "b", a="iri", b="evm") == (True, False)
    assert found("a", "b", a="iri") == (False, False)
    assert found() == (False, False)


def test_clients_behind_trusted_proxies_are_counted_by_what_these_say() -> None:
    direct = gateway(guarded(IRI))
    behind = gateway(guarded(replace(IRI, proxied=True)))
    assert (direct.client, direct.client_network) == (Var.SESS_CLIENT, Var.SESS_CLIENT_NETWORK)
    assert (behind.client, behind.client_network) == (Var.CLIENT, Var.CLIENT_NETWORK)


@pytest.mark.parametrize(
    ("pools", "sole"),
    [
        ({}, "main"),
        ({"evm": {"paths": ["/"]}}, "evm"),
        ({"main": {"hosts": ["a.example"]}}, ""),
        ({"main": {}, "evm": {}}, ""),
    ],
)
def test_the_one_pool_takes_every_request_unless_it_has_hosts_or_paths(
    pools: dict[str, object], sole: str
) -> None:
    assert gateway(GuardedPools(), pools=pools).sole_pool == sole
