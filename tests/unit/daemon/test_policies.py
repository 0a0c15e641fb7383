"""Policies as the daemon holds them: loaded once, compiled for HAProxy, replaced as a whole or not at all."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from nodegate import kinds as protocols
from nodegate.base.documents import parse
from nodegate.chains.http import Http
from nodegate.chains.iri import Iri
from nodegate.daemon.policies import Policies
from nodegate.errors import BadDocument, Conflict, NotFound, Refused
from nodegate.haproxy.config.firewall.policies import LIMITS, UNLIMITED, GuardedPools, reload_reason
from nodegate.haproxy.config.firewall.refusals import STATUSES
from nodegate.haproxy.contract.paths import GUARD
from nodegate.kinds.policies import closed_policy, load_policy
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.reasons import BANNABLE_RULES, GATEWAY_RESPONSES, RULES
from nodegate.policy.values import Policy
from nodegate.ports import Conventions
from nodegate.settings.sections import Settings


class Obedient:
    """A data plane that accepts every policy, unless it is set to refuse."""

    def __init__(self) -> None:
        self.given: list[GuardedPools] = []
        self.refuse = False

    async def set_policies(self, guarded: GuardedPools) -> str:
        self.given.append(guarded)
        if self.refuse and len(self.given) == 1:
            raise Refused("no")
        return ""

    async def obeys(self, kind: str, version: str) -> bool:
        return self.given[-1].policies[kind].version == version


def changed(toml: str, kind: str = "iri") -> Policy:
    return load_policy(kind, parse(f'kind = "{kind}"\n{toml}', file="own.toml")).policy


def policies(place: Path, driver: Obedient | None = None, **pools: dict[str, Any]) -> Policies:
    found = Policies(Settings.model_validate({"pools": pools}), place / "policies", driver or Obedient())
    found.guarded({name: str(pool["kind"]) for name, pool in pools.items()})
    return found


def test_iri_and_evm_are_guarded_by_default_and_others_are_not(tmp_path: Path) -> None:
    found = Policies(Settings(), tmp_path, Obedient())
    guarded = found.guarded({"main": "iri", "chain": "evm", "web": "http"})
    assert guarded.names == {"main": "iri", "chain": "evm"}
    assert found.kinds() == ("evm", "iri")
    with pytest.raises(NotFound):
        found.loaded("http")


def test_settings_turn_a_policy_off_or_on(tmp_path: Path) -> None:
    found = policies(
        tmp_path, main={"kind": "iri", "policy": "off"}, web={"kind": "http", "policy": "default"}
    )
    assert found.kinds() == ("http",)


def test_the_document_of_the_state_directory_lies_over_the_shipped_one(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    (tmp_path / "policies" / "iri.toml").write_text('kind = "iri"\n[methods.getNodeInfo]\ncost = 9\n')
    found = policies(tmp_path, main={"kind": "iri"})
    assert found.loaded("iri").policy.methods["getNodeInfo"].cost.base == 9
    assert found.operator("iri") is not None
    assert found.faults == ()


def test_grpc_inherits_the_rate_limit_and_denied_payments(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    document = 'kind = "rebased"\nbudget.per_10s = 100\nmethods.iota_executeTransactionBlock.deny = true\n'
    (tmp_path / "policies" / "rebased.toml").write_text(document)
    found = policies(tmp_path, main={"kind": "rebased", "grpc": True})
    found.guarded({"main": "rebased", "main.grpc": "rebased-grpc"})
    policy = found.loaded("rebased-grpc").policy
    assert (found.faults, policy.budget.per_10s, policy.methods["execute"].deny) == ((), 100, True)
    assert policy.methods["stream-checkpoints"].cost.base == 100


def test_grpc_is_closed_with_its_pool_both_by_rule_and_by_policy(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    (tmp_path / "policies" / "rebased.toml").write_text("not TOML")
    found = policies(tmp_path, main={"kind": "rebased", "grpc": True})
    assert found.guarded({"main": "rebased", "main.grpc": "rebased-grpc"}).closed == {"main", "main.grpc"}
    assert "execute" not in found.loaded("rebased-grpc").policy.methods


def test_a_budget_in_the_grpc_policy_replaces_both_inherited_windows(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    (tmp_path / "policies" / "rebased.toml").write_text("budget = { per_10s = 100, per_1m = 300 }\n")
    (tmp_path / "policies" / "rebased-grpc.toml").write_text("budget.per_10s = 10000\n")
    found = policies(tmp_path, main={"kind": "rebased", "grpc": True})
    found.guarded({"main": "rebased", "main.grpc": "rebased-grpc"})
    budget = found.loaded("rebased-grpc").policy.budget
    assert (found.faults, budget.per_10s, budget.per_1m) == ((), 10_000, None)


def test_an_invalid_document_is_a_fault_and_closes_its_pools(tmp_path: Path) -> None:
    (tmp_path / "policies").mkdir()
    (tmp_path / "policies" / "iri.toml").write_text('kind = "iri"\nnonsense = 1\n')
    found = policies(tmp_path, main={"kind": "iri"})
    assert "nonsense" in found.faults[0]
    assert found.loaded("iri").policy == closed_policy("iri").policy


@pytest.mark.parametrize(
    "place", [("no_such_package", "policy.toml"), ("nodegate", "__init__.py"), "policy.toml"]
)
def test_a_kind_whose_package_has_no_good_policy_is_closed_and_the_others_go_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: Any
) -> None:
    odd = type("Odd", (Http,), {"kind": "odd", "conventions": Conventions(policy=place, guarded=True)})
    monkeypatch.setattr(protocols, "adapters", lambda: {"iri": Iri(), "odd": odd()})
    found = policies(tmp_path, main={"kind": "iri"}, odd={"kind": "odd"})
    (fault,) = found.faults
    assert fault.startswith("the policy of odd cannot be loaded, so its pools are closed: ")
    assert found.loaded("odd").policy.default == "deny"
    assert found.kinds() == ("iri", "odd")


async def test_an_applied_policy_is_stored_and_active_and_can_be_withdrawn(tmp_path: Path) -> None:
    found = policies(tmp_path, main={"kind": "iri"})
    shipped = found.version("iri")
    applied = await found.put("iri", parse('kind = "iri"\n[methods.getNodeInfo]\ncost = 9\n', file="x"))
    assert (applied.before, found.version("iri")) == (shipped, applied.version)
    assert "cost = 9" in (tmp_path / "policies" / "iri.toml").read_text()
    assert policies(tmp_path, main={"kind": "iri"}).version("iri") == applied.version
    assert (await found.put("iri", None)).version == shipped
    assert not (tmp_path / "policies" / "iri.toml").exists()


@pytest.mark.parametrize(
    "toml", ["[budget]\nper_10s = 5000\n", '[client]\ntrusted_proxies = ["10.0.0.0/8"]\n', "[classes.heavy]\nqueue_timeout = 3\n"]
)  # fmt: skip
async def test_an_apply_waits_for_what_the_guards_program_does_not_hold_too(
    tmp_path: Path, toml: str
) -> None:
    found = policies(tmp_path, main={"kind": "iri"})
    applied = await found.put("iri", parse(f'kind = "iri"\n{toml}', file="x"))
    assert applied.version != applied.before


async def test_concurrent_applies_each_report_their_own_changes(tmp_path: Path) -> None:
    found = policies(tmp_path, main={"kind": "iri"})
    documents = [
        parse(f'kind = "iri"\n[methods.getNodeInfo]\ncost = {cost}\n', file="x") for cost in (3, 4, 4)
    ]
    first, second, third = await asyncio.gather(*(found.put("iri", document) for document in documents))
    assert (second.before, third.before) == (first.version, second.version)
    assert [[change.text for change in each.differences] for each in (first, second, third)] == [
        ["cost: 3 units, was 1 unit"],
        ["cost: 4 units, was 3 units"],
        [],
    ]


async def test_a_refusal_of_the_data_plane_leaves_all_as_it_was(tmp_path: Path) -> None:
    driver = Obedient()
    driver.refuse = True
    found = policies(tmp_path, driver, main={"kind": "iri"})
    before = found.version("iri")
    with pytest.raises(Refused):
        await found.put("iri", parse('kind = "iri"\n[methods.getNodeInfo]\ncost = 9\n', file="x"))
    assert found.version("iri") == before
    assert driver.given[-1].policies["iri"].version == before
    assert not (tmp_path / "policies" / "iri.toml").exists()


async def test_errors_stop_an_apply_and_a_named_file_is_not_ours(tmp_path: Path) -> None:
    own = tmp_path / "own.toml"
    own.write_text('kind = "iri"\n[methods.getNodeInfo]\ncost = 3\n')
    named = policies(tmp_path, main={"kind": "iri", "policy": str(own)})
    assert named.loaded("iri").policy.methods["getNodeInfo"].cost.base == 3
    with pytest.raises(Conflict, match=r"own\.toml"):
        await named.put("iri", parse('kind = "iri"\n', file="x"))
    free = policies(tmp_path, main={"kind": "iri"})
    with pytest.raises(BadDocument):
        await free.put("iri", parse('kind = "iri"\n[methods.addNeighbors]\ndeny = false\n', file="x"))
    with pytest.raises(NotFound):
        await free.put("evm", parse('kind = "evm"\n', file="x"))


def test_every_status_of_a_rule_has_a_response() -> None:
    rules = (*RULES.items(), *GATEWAY_RESPONSES.items())
    others = {name: rule.status for name, rule in rules if rule.status not in {*STATUSES, 503}}
    # Only JSON-RPC has a response for status 200, and only it has the subscriptions that this rule refuses.
    assert others == {"trusted-only": 200}
    assert set(BANNABLE_RULES) <= RULES.keys() | GATEWAY_RESPONSES.keys()


def test_a_disabled_limit_is_compiled_to_an_unreachable_number() -> None:
    maps = compile_policy(changed("[budget]\nban_after = 0\n")).maps
    assert maps[LIMITS]["iri/ban/after"] == str(UNLIMITED)


def test_ipv6_addresses_that_hold_a_listed_ipv4_address_have_entries_of_their_own() -> None:
    maps = compile_policy(
        changed('[client]\ntrusted = ["192.0.2.0/24"]\ntrusted_proxies = ["10.0.0.0/8"]\n')
    ).maps
    relatives = {"2002::/16": "open", "::/96": "open"}
    assert maps["networks-iri"] == relatives | {"192.0.2.0/24": "trusted"}
    assert maps["proxies-iri"] == relatives | {"10.0.0.0/8": "1"}
    assert compile_policy(changed('[client]\ntrusted = ["2002::/16"]\n')).maps["networks-iri"] == {
        "2002::/16": "trusted"
    }


def test_listed_networks_close_all_others() -> None:
    networks = compile_policy(changed('[client]\nallowed = ["192.0.2.0/24"]\n')).maps["networks-iri"]
    assert networks == {"0.0.0.0/0": "closed", "::/0": "closed", "192.0.2.0/24": "allowed"}


def test_the_widest_ceiling_on_connections_counts_for_all_kinds() -> None:
    few, many = (changed(f"[client]\nmax_connections = {n}\n", kind) for n, kind in ((3, "iri"), (9, "evm")))
    guarded = GuardedPools(
        names={"a": "iri", "b": "evm"}, policies={"iri": compile_policy(few), "evm": compile_policy(many)}
    )
    assert guarded.maps()[LIMITS]["connections"] == "9"
    assert guarded.lanes_by_pool["a"]["getTransactionsToApprove"].concurrency == 1


@pytest.mark.parametrize(
    ("toml", "word"),
    [
        ("[methods.getNodeInfo]\nconcurrency = 2\n", "getNodeInfo"),
        ("[classes.heavy]\nqueue_timeout = 3\n", "queue timeout"),
        ("[head]\nmax_bytes = 9000\n", "maximum header size"),
        ('[client]\ntrusted_proxies = ["192.0.2.1/32"]\n', "proxy"),
    ],
)
def test_a_reload_has_its_reason(toml: str, word: str) -> None:
    before, after = (
        GuardedPools(names={"main": "iri"}, policies={"iri": compile_policy(policy)})
        for policy in (changed(""), changed(toml))
    )
    assert word in reload_reason(before, after)


@pytest.mark.parametrize("change", ["none", "edit", "removal", "key requirement", "damaged map"])
def test_the_previous_daemons_checksums_are_accepted_only_for_an_unchanged_policy(
    tmp_path: Path, change: str
) -> None:
    document = tmp_path / "iri.toml"
    document.write_text("[methods.getTips]\ndeny = true\n")
    stored = tmp_path / "guard.map"

    def entries(*keyless_pools: str) -> Mapping[str, str]:
        gateway = {"key_required": True, "keyless_pools": keyless_pools}
        settings = Settings.model_validate({"gateway": gateway, "pools": {"main": {"kind": "iri"}}})
        return Policies(settings, tmp_path, Obedient(), stored).guarded({"main": "iri"}).maps()[GUARD]

    previous = {**entries(), "iri/accepts/123": "1"}
    stored.write_text("".join(f"{key} {text}\n" for key, text in previous.items()))
    if change == "edit":
        document.write_text('kind = "iri"\n')
    elif change == "removal":
        document.unlink()
    elif change == "damaged map":
        stored.write_bytes(b"\xff" * 9)
    now = entries("main") if change == "key requirement" else entries()
    assert ("iri/accepts/123" in now) == (change == "none")
