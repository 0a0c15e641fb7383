"""Kind detection: probes nodes that the command line gives by address only."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple, TypeVar
from urllib.parse import quote

from nodegate.base.files.text import UnusableFile
from nodegate.base.text.redaction import shown_url
from nodegate.base.text.suggestions import suggest_url
from nodegate.cli.shared.plain import note
from nodegate.daemon.clock import SteadyClock
from nodegate.errors import BadDocument
from nodegate.health.formats import format_chain
from nodegate.health.rules import sync_progress
from nodegate.kinds import adapter_of
from nodegate.kinds.detect import candidates, description
from nodegate.kinds.url_hints import setup_advice
from nodegate.model import Failure, Node, Reading, Scalar, Secret
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.probe.second_api import find_grpc
from nodegate.nodes.registry.keys import read_key
from nodegate.settings.nodes import KEY
from nodegate.settings.sections import ProbeSettings

T = TypeVar("T")

TIMEOUT = 10.0
"""Seconds to detect a node's kind: a user is waiting, but the node or this machine may be busy."""
MAX_CONCURRENT_PROBES = 32
"""Maximum number of nodes that are probed concurrently. Each probe opens about twenty connections."""


class NamedNode(NamedTuple):
    """A `--node` value as KIND=URL, and the chain that the node reported (None if not probed or not reported)."""

    text: str
    chain: str | None = None
    grpc_port: int | None = None

    @property
    def kind(self) -> str:
        return self.text.partition("=")[0]


def with_kinds(nodes: Sequence[str], *, with_grpc: bool = False) -> list[NamedNode]:
    """Probe each `--node` value that has no `KIND=` prefix, and print the detected kind to standard error. With
    `with_grpc`, also detect the node's gRPC port. Raises BadDocument if an address is invalid or no node responds."""

    async def named(text: str) -> NamedNode:
        scheme, separator, _ = text.partition("://")
        if "=" in scheme or (separator and scheme.lower() not in {"http", "https"} and not suggest_url(text)):
            # The value already names a kind, or it is invalid and is reported later.
            return NamedNode(text)
        shown = shown_url(text)
        found, reading = await find_node(text, f"--node {shown}", unasked="--node KIND=URL")
        port = await grpc_port_of(found, reading.chain) if with_grpc else None
        return NamedNode(f"{found.kind}={_with_key(found)}", reading.chain, port)

    return asyncio.run(_gather(map(named, nodes)))


async def grpc_port_of(node: Node, chain: str | None, ports: Sequence[int] | None = None) -> int | None:
    """Detect the node's gRPC port, and print it if there is one."""
    port = await find_grpc(node, chain, SteadyClock(), ports=ports)
    if port is not None:
        note(f"It also has gRPC, on port {port}")
    return port


def mixed_chains(nodes: Sequence[NamedNode]) -> dict[str, str]:
    """Find the kinds whose nodes are on more than one chain. Returns the chain of each node of those kinds, keyed by
    the node's `KIND=URL` text."""
    chains: dict[str, set[str]] = {}
    for node in nodes:
        if node.chain is not None:
            chains.setdefault(node.kind, set()).add(node.chain)
    return {node.text: node.chain for node in nodes if node.chain is not None and len(chains[node.kind]) > 1}


def mixed_chains_text(chains: Mapping[str, str]) -> str:
    """Format the message that nodes are on different chains. `chains` maps each node's `KIND=URL` text to its chain.
    API keys in the URLs are hidden."""
    parts = []
    for text, chain in chains.items():
        kind, _, url = text.partition("=")
        names = adapter_of(kind).criteria.chain_names
        parts.append(f"{shown_url(url)} is on {format_chain(chain, names)}")
    return f"the nodes are on different chains, and a pool serves only one: {', '.join(parts)}"


def with_kinds_in(text: str, file: str) -> str:
    """Return the node list `text` with the detected kind in front of each line that has only a URL. Raises BadDocument
    with an error for each line of `file` where detection fails."""
    limit = asyncio.Semaphore(MAX_CONCURRENT_PROBES)

    async def named(number: int, line: str) -> str | BadDocument:
        words = line.partition("#")[0].split()
        if len(words) != 1:
            return line
        async with limit:
            try:
                url = words[0].strip("\"',;")
                found, _ = await find_node(url, file, line=number, unasked="KIND URL")
            except BadDocument as error:
                return error
        return f"{found.kind} {_with_key(found)}"

    lines = asyncio.run(_gather(named(*each) for each in enumerate(text.split("\n"), start=1)))
    if faults := [fault for line in lines if isinstance(line, BadDocument) for fault in line.faults]:
        raise BadDocument(faults)
    return "\n".join(map(str, lines))


async def _gather(probes: Iterable[Awaitable[T]]) -> list[T]:
    return await asyncio.gather(*probes)


def _with_key(node: Node) -> str:
    if node.headers:
        # Headers mean that the typed URL had a user name and a password, so put them back.
        scheme, _, address = node.url.partition("://")
        user, _, password = node.secret.value.partition(":")
        return f"{scheme}://{quote(user, safe='')}:{quote(password, safe='')}@{address}"
    return node.url.replace(KEY, node.secret.value)


async def find_node(
    typed: str,
    origin: str,
    *,
    unasked: str = "--kind KIND",
    line: int | None = None,
    tls_verify: bool = True,
    options: Mapping[str, Scalar] | None = None,
    headers: Mapping[str, str] | None = None,
    key: str | None = None,
) -> tuple[Node, Reading]:
    """Detect the kind of the node at the address `typed`, and print it to standard error. Returns the node and its
    probe result.

    `headers` are sent with the probes. `key` says where to read an API key, and overrides a key in the address.

    Raises BadDocument, located at `origin` and `line`, if `typed` is not an address or no node responds. Since the node
    may only be down or unreachable from here, the error suggests the syntax `unasked` to skip detection.
    """
    try:
        nodes = candidates(typed, tls_verify=tls_verify, options=lambda kind: options or {})
    except ValueError as error:
        raise BadDocument.at(origin, str(error), line=line) from error
    nodes = tuple(replace(node, headers={**node.headers, **(headers or {})}) for node in nodes)
    if key is not None:
        try:
            secret = Secret(value=read_key(key, os.environ))
        except UnusableFile as error:
            # The gateway may be able to read a key that this command cannot, so suggest skipping the probe.
            message = f"{error}. If you name the node's kind, it is not probed from here"
            raise BadDocument.at("--key", message) from error
        nodes = tuple(replace(node, key=key, secret=secret) for node in nodes)
    node, observation = await detect(nodes, ProbeSettings(timeout=TIMEOUT), SteadyClock())
    if isinstance(observation.outcome, Failure):
        message = (
            f"{setup_advice(node, observation.outcome)}. If the URL is right, skip detection with `{unasked}`"
        )
        raise BadDocument.at(origin, message, line=line)
    note(description(node, observation.outcome))
    criteria = adapter_of(node.kind).criteria
    if progress := sync_progress(observation.outcome, criteria, now=observation.at):
        note(f"{node.url} has not caught up with its chain: {progress}")
    return node, observation.outcome
