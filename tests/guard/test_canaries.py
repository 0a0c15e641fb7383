"""Each cheap read of each shipped policy has a canary call, which is a well-formed call of that method."""

from __future__ import annotations

import pytest

from guard.engines import Native
from guard.policies import shipped
from nodegate.kinds import adapters
from nodegate.kinds.canaries import BATCH, canary, methods_to_test
from nodegate.model import Node
from nodegate.policy.simplest import is_cheap_read


@pytest.mark.parametrize("kind", sorted(adapters()))
def test_the_policy_allows_the_canary_of_every_cheap_read_as_that_method(kind: str) -> None:
    policy = shipped(kind)
    node = Node(id="node", url="http://192.0.2.1", kind=kind)
    guard = Native(policy)
    methods = methods_to_test(node, policy, failing=(), hanging=[BATCH])
    assert set(methods) >= {name for name, method in policy.methods.items() if is_cheap_read(method)}
    wrong = {}
    for method in methods:
        request = canary(node, policy, method, 1000, 1000).request
        headers = [(name.lower(), value.encode()) for name, value in request.headers.items()]
        if request.body:
            headers.append(("content-length", str(len(request.body)).encode()))
        decision = guard.decision(request.method, (request.path or "/").encode(), headers, request.body)
        if decision.allowed is None or decision.call.method != method:
            wrong[method] = decision.refusal or decision.call.method
    assert wrong == {}
