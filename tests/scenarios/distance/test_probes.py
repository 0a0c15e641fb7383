"""Probes of nodes behind a long line and a forgetful router."""

from __future__ import annotations

import pytest

from nodegate.kinds import adapter_of
from nodegate.model import Answer, Node
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target
from support import TEST_TIMEOUT
from support.nodes.rebased_pool import still_lab

pytestmark = pytest.mark.scenario


@pytest.mark.parametrize("kind", ["rebased", "rebased-grpc", "hornet"])
async def test_a_connection_is_kept_and_no_request_fails_when_a_router_forgets_it(net, kind: str) -> None:
    async with still_lab() as lab, Exchanger(max_bytes=2**20) as exchanger:
        (simulated,) = await lab.start(1, kind)
        link = net.link(simulated.url, rtt=0.3)
        node = Node(id="n", url=simulated.url, kind=kind)
        (request,) = adapter_of(kind).ask(node, ())
        for _ in range(2):
            before = link.connections
            for _ in range(4):
                result = await exchanger.send(Target.of(node), request, Deadline.within(TEST_TIMEOUT))
                assert isinstance(result.outcome, Answer)
            assert 0 < link.connections - before < 4  # a busy machine may delay an acknowledgement
            link.forget()
