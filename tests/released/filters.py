"""Clients' filters, which the relay hands to its successor in a journal."""

from __future__ import annotations

import json
import time
from typing import Any

import aiohttp

from nodegate.chains.evm.relay.filter_journal import BOOT_ID
from support import until
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway

JOURNAL = "haproxy/filters-1.jsonl"


async def fill(gateway: Gateway) -> dict[str, Any]:
    """Install filters on a gateway with a lab's EVM node. Returns their ids, their last blocks and the journal's records."""
    removed = await until(lambda: result_of(gateway, "eth_newBlockFilter"), every=0.5)
    assert await result_of(gateway, "eth_uninstallFilter", removed)
    names = [await result_of(gateway, "eth_newBlockFilter"), await result_of(gateway, "eth_newFilter", {})]
    heights = {name: max(await poll(gateway, name)) for name in names}
    _, *lines = (gateway.state / JOURNAL).read_text().splitlines()
    return {"removed": removed, "heights": heights, "records": list(map(json.loads, lines))}


def restore(gateway: Gateway, records: list[list[Any]]) -> None:
    """Write the journal with this machine's boot id and time, because it is valid for one boot and a few minutes."""
    lines = [BOOT_ID.read_text().strip()]
    for tag, name, *rest in records:
        if rest:
            rest[0] = time.monotonic()
        lines.append(json.dumps([tag, name, *rest]))
    journal = gateway.state / JOURNAL
    gateway.state.mkdir(mode=0o700)
    journal.parent.mkdir(mode=0o700)
    journal.write_text("\n".join(lines) + "\n")


async def poll(gateway: Gateway, name: str) -> list[int]:
    """Wait for the filter's next changes, and return their block numbers."""
    changes = await until(lambda: result_of(gateway, "eth_getFilterChanges", name), every=0.3)
    hashes = [each if isinstance(each, str) else each["blockHash"] for each in changes]
    blocks = [await result_of(gateway, "eth_getBlockByHash", each, False) for each in dict.fromkeys(hashes)]
    return [int(block["number"], 16) for block in blocks]


async def result_of(gateway: Gateway, method: str, *params: object) -> Any:
    """The result of a call, or None for an error."""
    call = rpc(method, *params, call_id=time.time_ns())  # the same id would mark a poll as a repeated one
    async with aiohttp.request("POST", gateway.url, json=call) as response:
        return (await response.json()).get("result")
