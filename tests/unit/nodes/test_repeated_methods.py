"""Every method of a shipped policy outlives its node, or the policy says why it does not."""

from __future__ import annotations

import re
from importlib import resources

import pytest

from guard.policies import shipped
from support.policy_calls import open_methods

FILES = {
    file.name.removesuffix(".toml").replace("_", "-"): file
    for folder in resources.files("nodegate.chains").iterdir()
    if (file := folder / f"{folder.name}.toml").is_file()
}

_WITH_REASON = re.compile(r"^# Not repeated: \S.*\n\[methods\.([\w-]+)\]", re.MULTILINE)


@pytest.mark.parametrize("kind", sorted(FILES))
def test_exactly_the_methods_that_are_not_repeated_have_a_reason(kind: str) -> None:
    methods = open_methods(shipped(kind))
    once = {name for name, method in methods.items() if not (method.idempotent or method.is_resendable)}
    assert once == set(_WITH_REASON.findall(FILES[kind].read_text(encoding="utf-8")))


@pytest.mark.parametrize("kind", sorted(FILES))
def test_no_call_keeps_the_others_of_its_batch_from_being_repeated(kind: str) -> None:
    policy = shipped(kind)
    if policy.body.max_batch:
        assert [
            name for name, each in open_methods(policy).items() if each.batchable and not each.idempotent
        ] == []


@pytest.mark.parametrize("kind", sorted(FILES))
def test_a_resent_transaction_has_a_result_where_nodes_call_it_known(kind: str) -> None:
    policy = shipped(kind)
    if any(entry.class_ == "known" for entry in policy.errors):
        without_hash = {
            name for name, each in policy.methods.items() if each.resend and not each.transaction_hash
        }
        assert without_hash <= {"submitpackage"}  # its result lists the known ones
