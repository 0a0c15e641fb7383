"""The probe process, which sends the probes' HTTP requests on behalf of the daemon and returns the responses.

It runs as `python -m nodegate.nodes.probe.process MAX_BYTES`, with a socket to the daemon as standard input, and exits
when the daemon closes that socket. Its only state is its connections to nodes.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import sys

from nodegate import __version__
from nodegate.base.process.error_output import queue_stderr
from nodegate.base.process.event_loop import EventLoop
from nodegate.errors import Unavailable
from nodegate.nodes.probe.connections import raise_file_limit
from nodegate.nodes.probe.exchange import Deadline, Exchanger, ExchangeResult
from nodegate.nodes.probe.messages import Channel, Order, Reply

GC_THRESHOLD = 20_000
"""The garbage collector's threshold. With Python's default, it would scan the exchanges in flight over and over."""

MAX_STARTS_PER_ITERATION = 4
"""The most requests that the probe process starts in one iteration of its event loop. The daemon hands them over in
bursts, and requests that start together add to each other's latency."""


async def serve(connection: socket.socket, max_bytes: int) -> None:
    channel = Channel(*await asyncio.open_unix_connection(sock=connection))
    channel.send(__version__)
    async with Exchanger(max_bytes=max_bytes) as exchanger, asyncio.TaskGroup() as tasks:
        while orders := await channel.receive():
            for count, order in enumerate(orders):
                if count % MAX_STARTS_PER_ITERATION == 0:
                    await asyncio.sleep(0)
                tasks.create_task(_carry_out(order, exchanger, channel))
        channel.close()


async def _carry_out(order: Order, exchanger: Exchanger, channel: Channel) -> None:
    loop = asyncio.get_running_loop()
    deadline = Deadline(at=loop.time() + order.time_left, seconds=order.timeout)
    result: ExchangeResult | str
    try:
        result = await exchanger.send_to(order.address, order.target, order.request, deadline)
    except Unavailable as error:
        result = str(error)
    except Exception as error:  # a bug that one node triggers must not end the exchanges with all others
        result = f"{type(error).__name__}: {error}"
    channel.send(Reply(order.number, result, deadline.at - loop.time()))


if __name__ == "__main__":
    queue_stderr()
    raise_file_limit()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(serve(socket.socket(fileno=sys.stdin.fileno()), int(sys.argv[1])))
