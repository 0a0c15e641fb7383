from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.haproxy.runtime.tables import MethodCount
from nodegate.policy.values import Method, Policy
from nodegate.web.dashboard.pages.policy import _facts, _methods


def test_unlisted_methods_are_one_row_with_all_their_counts_and_closed_where_the_policy_refuses_them() -> (
    None
):
    counts = [
        MethodCount(kind="iri", method=name, requests=10, rate=1, errors=0, failures=2, bytes_out=9, cached=3)
        for name in ("getTips", "odd", "odder")
    ]
    counts.append(
        MethodCount(kind="evm", method="odd", requests=1, rate=0, errors=0, failures=1, bytes_out=0)
    )
    policy = Policy(
        kind="iri", form="command", default="allow", unlisted=Method(deny=True), methods={"getTips": Method()}
    )
    [listed, others] = _methods(policy, counts)
    assert [listed[name] for name in ("name", "open", "asked", "cached", "failures")] == [
        "getTips",
        "open",
        10,
        3,
        2,
    ]
    assert [others[name] for name in ("name", "open", "asked", "cached", "failures")] == [
        "all others",
        "closed",
        20,
        6,
        4,
    ]
    assert _facts(policy, "1", "here")["Unlisted methods"] == "refused"
    policy = Policy(kind="iri", form="command", default="allow", methods={})
    assert _facts(policy, "1", "here")["Unlisted methods"] == "allowed"
