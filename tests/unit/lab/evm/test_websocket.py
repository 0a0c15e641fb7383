from __future__ import annotations

from typing import Any

from aiohttp import ClientSession, ClientWebSocketResponse, WSMsgType

from nodegate.lab.evm.node import LOGS_PER_BLOCK, token
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Seconds
from support import until


async def ask(socket: ClientWebSocketResponse, method: str, *params: object) -> Any:
    await socket.send_json({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    while "id" not in (answer := await socket.receive_json()):
        pass
    return answer.get("result", answer.get("error"))


async def test_subscribers_receive_each_block_and_its_logs_until_the_node_dies() -> None:
    async with Lab(LabOptions(interval=Seconds(0.05), spread=Seconds(0))) as lab, ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        async with session.ws_connect(node.url) as socket:
            assert await ask(socket, "eth_chainId") == "0x539"
            assert (await ask(socket, "eth_subscribe", "nothing"))["code"] == -32602
            heads = await ask(socket, "eth_subscribe", "newHeads")
            every = {
                "address": [token(number) for number in range(0, 1000, LOGS_PER_BLOCK)]
            }  # one in each block
            await ask(socket, "eth_subscribe", "logs", every)
            received: dict[bool, list[dict[str, Any]]] = {True: [], False: []}
            while min(map(len, received.values())) < 4:
                notification = (await socket.receive_json())["params"]
                received[notification["subscription"] == heads].append(notification["result"])
            numbers = [int(head["number"], 16) for head in received[True]]
            assert numbers == list(range(numbers[0], numbers[0] + len(numbers)))
            log = received[False][0]
            assert await ask(socket, "eth_getLogs", {"blockHash": log["blockHash"], **every}) == [log]
            assert await ask(socket, "eth_unsubscribe", heads) is True
            assert node.requests["eth_subscribe"] == 3
            await lab.fault(node.id, "refuse")
            while (await socket.receive()).type is WSMsgType.TEXT:
                pass
            await until(lambda: node.open == 0, what="the connection is over")
