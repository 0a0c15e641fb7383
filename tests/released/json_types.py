"""The JSON types in the documents that commands print with `--json`."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import aiohttp

from released.corpus import KINDS
from support import until
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import STEADY, Gateway, quick_lab, run

Types = dict[str, dict[str, list[str]]]
"""By command and by path in its document: the types that occur there, apart from null."""

POLICY = 'kind = "evm"\n[methods.eth_gasPrice]\ncost = 7\nrate = "5/10s"\n[methods.eth_chainId]\ncost = 0\n'
COMMANDS = (
    "policy diff FILE", "policy apply FILE", "policy show", "policy history evm",
    "policy replay LOG FILE", "policy try --kind evm --body CALL", "policy try --kind evm --body DENIED",
    "clients ban 192.0.2.9", "clients", "clients unban 192.0.2.9",
    "keys add acme --per-month 9", "keys list", "keys show acme", "keys usage", "keys rotate acme", "keys revoke acme",
    "plans add pro --per-month 9", "plans set pro --per-month 8", "plans list", "plans show pro", "plans remove pro",
    "keys usage --month last",
    "plans add custody --trusted-only", "keys add exchange --plan custody", "keys set exchange --no-trusted-only",
    "nodes list", "nodes show n", "nodes costs", "nodes set n --weight 7", "nodes drain n", "nodes serve n",
    "status", "plan", "gateways", "routes", "cache", "cache purge", "alerts list", "events", "why REQUEST", "scale status",
    "reload", "policy reset evm", "nodes remove n",
)  # fmt: skip
"""Run in this order against one gateway. Words in capitals are replaced."""
OFFLINE_COMMANDS = (
    "version",
    "check URL",
    "policy check FILE",
    "policy keygen",
    "config check CONFIG",
    *(f"policy show --file {kind}.toml" for kind in KINDS),
)
_MAPS = frozenset({"methods", "args", "classes", "headers", "per_item", "per_value"})
"""Fields whose objects have names as keys, which are recorded as `*`."""
_JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


async def json_types() -> Types:
    """The types of each command that succeeds in this version."""
    async with quick_lab() as lab, Gateway(toml=STEADY + 'kind = "evm"\n') as gateway:
        (node,) = await lab.start(1, "evm")
        await gateway.api("POST", "/api/v1/nodes", {"id": "n", "url": node.url, "kind": "evm"})
        await gateway.until_serving("n")
        files = {"FILE": POLICY, **{f"{kind}.toml": f'kind = "{kind}"\n' for kind in KINDS}}
        for name, text in files.items():
            (gateway.home / name).write_text(text)
        values = {
            **{name: str(gateway.home / name) for name in files},
            "CALL": json.dumps(NONCE),
            "DENIED": json.dumps(rpc("admin_peers")),
            "CONFIG": str(gateway.config),
            "LOG": str(gateway.state / "access.log"),
            "REQUEST": await _send_requests(gateway),
            "URL": node.url,
        }
        found = {}
        for command in (*OFFLINE_COMMANDS, *COMMANDS):
            words = [values.get(word, word) for word in command.split()]
            runner = run if command in OFFLINE_COMMANDS else gateway.cli
            result = await runner(*words, "--json")
            if result.out:
                found[command] = types_in(result.out)
        return found


async def _send_requests(gateway: Gateway) -> str:
    """Send served and refused requests, and return the ID of the last one."""
    async with aiohttp.ClientSession() as session:
        for call in (rpc("admin_peers"), rpc("eth_chainId"), rpc("eth_chainId"), NONCE):
            async with session.post(gateway.url, json=call) as response:
                request_id = response.headers["X-Request-Id"]
                await response.read()
    await until(
        lambda: request_id in (gateway.state / "access.log").read_text(), what="the request is logged"
    )
    return request_id


def types_in(output: str) -> dict[str, list[str]]:
    """The types by path in one JSON document, or in one per line."""
    try:
        documents = [json.loads(output)]
    except json.JSONDecodeError:
        documents = [json.loads(line) for line in output.splitlines()]
    found = defaultdict(set)
    for document in documents:
        for path, value in _values("$", document):
            found[path] |= set() if value is None else {_JSON_TYPES[type(value)]}
    return {path: sorted(types) for path, types in found.items()}


def _values(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    yield path, value
    if isinstance(value, list):
        for item in value:
            yield from _values(f"{path}[]", item)
    elif isinstance(value, dict):
        is_map = path.rpartition(".")[2] in _MAPS
        for key, item in value.items():
            yield from _values(f"{path}.{'*' if is_map else key}", item)
