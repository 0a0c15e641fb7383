"""The connections that are kept to thousands of nodes leave a process enough open files."""

from __future__ import annotations

import asyncio
import resource
import sys
from contextlib import AsyncExitStack

import psutil
import pytest

from nodegate.base.process.event_loop import EventLoop
from nodegate.lab.process import LabProcess
from nodegate.model import Answer, Node, Question
from nodegate.nodes.probe.connections import MAX_IDLE, raise_file_limit
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target
from nodegate.settings.sections import ProbeSettings

pytestmark = pytest.mark.scenario

SURPLUS = 1500
"""Nodes beyond those whose connections are kept. They alone would exceed the soft limit."""

POOLS = 3
"""The daemon keeps connections for probes, for comparisons and for test calls."""


@pytest.mark.parametrize(("hard_limit", "kept"), [(1024, 128), (16_384, MAX_IDLE)])
async def test_no_request_fails_under_a_soft_limit_of_1024(hard_limit: int, kept: int) -> None:
    """The daemon's unit has systemd's defaults: this soft limit, and a hard limit above both of these."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < hard_limit:
        pytest.skip("the hard limit of open files is too low")
    async with await LabProcess.start(1) as lab:
        arguments = (lab.nodes[0].url, str(hard_limit), str(POOLS * kept + SURPLUS))
        process = await asyncio.create_subprocess_exec(
            sys.executable, __file__, *arguments, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await process.communicate()
    assert process.returncode == 0
    assert kept < int(output) <= POOLS * kept


async def sockets_after_requests(url: str, nodes: int) -> int:
    """Nodes with different host names share no connection, although one server responds for all."""
    numbers = iter(range(nodes))

    async def work(exchangers: list[Exchanger]) -> None:
        for number in numbers:
            named = url.replace("127.0.0.1", f"n{number}.test")
            target = Target.of(Node(id="n", url=named, kind="http", address="127.0.0.1"))
            result = await exchangers[number % POOLS].send(target, Question(), Deadline.within(60))
            assert isinstance(result.outcome, Answer), result

    async with AsyncExitStack() as stack:
        exchangers = [await stack.enter_async_context(Exchanger(max_bytes=2**20)) for _ in range(POOLS)]
        await asyncio.gather(*(work(exchangers) for _ in range(ProbeSettings().concurrency)))
        return len(psutil.Process().net_connections("tcp"))


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, int(sys.argv[2])))
    raise_file_limit()
    with asyncio.Runner(loop_factory=EventLoop) as runner:
        sys.stdout.write(str(runner.run(sockets_after_requests(sys.argv[1], int(sys.argv[3])))))
