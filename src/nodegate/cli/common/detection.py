"""Nodes that a command line names by their address alone: their kind is found by asking them."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeVar
from urllib.parse import quote

from nodegate.cli.common.output import note
from nodegate.common.errors import BadDocument
from nodegate.common.model import Failure, Node, Reading, Scalar, Secret
from nodegate.common.redaction import without_secrets
from nodegate.common.settings import ProbeSettings
from nodegate.common.settings.nodes import KEY
from nodegate.common.suggestions import meant_url
from nodegate.common.systemfile.text import Unusable
from nodegate.core.health.chain import shown_chain
from nodegate.gateway.daemon.clock import SteadyClock
from nodegate.nodes.kinds.detect import candidates, description
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.registry.keys import read_key

T = TypeVar("T")

TIMEOUT = 10.0
"""Seconds to find a node's kind: somebody waits for it, and a node or this machine may be busy."""
AT_ONCE = 32
"""Nodes of a list that are asked at the same time, each in some twenty connections."""


class NamedNode(NamedTuple):
    """A value of `--node` as KIND=URL, and the chain that the node reported; None if it was not asked, or reports none."""

    text: str
    chain: str | None = None

    @property
    def kind(self) -> str:
        return self.text.partition("=")[0]


def with_kinds(nodes: Sequence[str]) -> list[NamedNode]:
    """The values of `--node` with their kinds; what was found is said on standard error. Raises as `find_node`."""

    async def named(text: str) -> NamedNode:
        scheme, separator, _ = text.partition("://")
        if "=" in scheme or (separator and scheme.lower() not in {"http", "https"} and not meant_url(text)):
            return NamedNode(text)  # has its kind, or is wrong, which whoever reads it says
        shown = without_secrets(text)
        found, reading = await find_node(text, f"--node {shown}", unasked=f"--node iri={shown}")
        return NamedNode(f"{found.kind}={_with_key(found)}", reading.chain)

    return asyncio.run(_together(map(named, nodes)))


def mixed_chains(nodes: Sequence[NamedNode]) -> dict[str, str]:
    """The chains of the nodes whose kind is there with several chains, by KIND=URL."""
    chains: dict[str, set[str]] = {}
    for node in nodes:
        if node.chain is not None:
            chains.setdefault(node.kind, set()).add(node.chain)
    return {node.text: node.chain for node in nodes if node.chain is not None and len(chains[node.kind]) > 1}


def mixed_chains_text(chains: Mapping[str, str]) -> str:
    """The result of `mixed_chains` in a sentence, without keys."""
    places = (
        f"{without_secrets(text.partition('=')[2])} is on {shown_chain(chain)}"
        for text, chain in chains.items()
    )
    return f"the nodes are on different chains, and a pool serves only one: {', '.join(places)}"


def with_kinds_in(text: str, file: str) -> str:
    """A list with `URL` or `KIND URL` on each line, with a kind on all of them. Raises BadDocument for all lines whose
    node cannot be found; `file` is the list's name in messages."""
    limit = asyncio.Semaphore(AT_ONCE)

    async def named(number: int, line: str) -> str | BadDocument:
        words = line.partition("#")[0].split()
        if len(words) != 1:
            return line
        async with limit:
            try:
                url = words[0].strip("\"',;")
                found, _ = await find_node(url, file, line=number, unasked=f"iri {without_secrets(url)}")
            except BadDocument as error:
                return error
        return f"{found.kind} {_with_key(found)}"

    lines = asyncio.run(_together(named(*each) for each in enumerate(text.split("\n"), start=1)))
    if faults := [fault for line in lines if isinstance(line, BadDocument) for fault in line.faults]:
        raise BadDocument(faults)
    return "\n".join(map(str, lines))


async def _together(questions: Iterable[Awaitable[T]]) -> list[T]:
    return await asyncio.gather(*questions)


def _with_key(node: Node) -> str:
    if node.headers:  # a user name and a password
        scheme, _, place = node.url.partition("://")
        user, _, password = node.secret.value.partition(":")
        return f"{scheme}://{quote(user, safe='')}:{quote(password, safe='')}@{place}"
    return node.url.replace(KEY, node.secret.value)


async def find_node(
    typed: str,
    place: str,
    *,
    unasked: str = "--kind iri",
    line: int | None = None,
    tls_verify: bool = True,
    options: Mapping[str, Scalar] | None = None,
    headers: Mapping[str, str] | None = None,
    key: str | None = None,
) -> tuple[Node, Reading]:
    """The node at an address, with its URL and kind, which is said on standard error, and its reading. It gets `headers` besides
    those that the address makes, and `key`, which tells where the key is, in place of one that stands in the
    address. `unasked` is how to name the node with its kind, such as `--kind iri`: it may be down, or not
    reachable from here. Raises BadDocument, which names `place` and `line`, when `typed` is no address, or no
    node answers there."""
    try:
        nodes = candidates(typed, tls_verify=tls_verify, options=lambda kind: options or {})
    except ValueError as error:
        raise BadDocument.at(place, str(error), line=line) from error
    nodes = tuple(replace(node, headers={**node.headers, **(headers or {})}) for node in nodes)
    if key is not None:
        try:
            secret = Secret(value=read_key(key, os.environ))
        except Unusable as error:  # the gateway may find it all the same
            message = f"{error}. If you name the node's kind, it is not asked from here"
            raise BadDocument.at("--key", message) from error
        nodes = tuple(replace(node, key=key, secret=secret) for node in nodes)
    node, observation = await detect(nodes, ProbeSettings(timeout=TIMEOUT), SteadyClock())
    if isinstance(observation.outcome, Failure):
        message = f"{observation.outcome.text}. To take it without asking, name its kind, such as {unasked}"
        raise BadDocument.at(place, message, line=line)
    note(description(node, observation.outcome))
    return node, observation.outcome
