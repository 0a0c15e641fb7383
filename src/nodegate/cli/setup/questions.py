"""The prompts of `nodegate setup`, and the detection of a local node."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, TypeAdapter, ValidationError

from nodegate.base.net.addresses import host_port
from nodegate.base.net.families import loopback
from nodegate.cli.shared.detection import TIMEOUT, NamedNode, grpc_port_of, with_kinds
from nodegate.cli.shared.output import ask, note
from nodegate.daemon.clock import SteadyClock
from nodegate.errors import BadDocument, Conflict, NotFound
from nodegate.host.provision.document import Domain, Mailbox, Version
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import RELEASES
from nodegate.host.setup import machine
from nodegate.host.setup.answers import Answers
from nodegate.kinds import adapters, conventions_of
from nodegate.kinds.detect import candidates, description, is_node
from nodegate.model import Reading
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.probe.second_api import likely_ports
from nodegate.settings.checks import checked_url
from nodegate.settings.sections import ProbeSettings, Settings

Page = Annotated[str, AfterValidator(checked_url)]


def node_or_version(node: str | None, version: str | None, *, may_ask: bool) -> NamedNode | str:
    """The node to publish, or else the version of IOTA's node to install. Raises NotFound, Conflict and BadDocument."""
    if node is not None:
        return with_kinds([node], with_grpc=True)[0]
    if found := asyncio.run(_local_nodes()):
        return _chosen(found, may_ask=may_ask)
    if version is None and may_ask:
        note(
            "No node runs on this server. nodegate can install IOTA's, which needs 128 GB of memory and 4 TB of disk."
        )
        version = _ask(f"Version to install, from {RELEASES} (empty to stop)", Version)
    if not version:
        raise NotFound(
            "no node responds on this server: start it, name it with --node URL, or use --install-node VERSION"
        )
    return str(checked("--install-node", version, Version))


def other_node(settings: Settings, node: str | None, version: str | None) -> NamedNode | str | None:
    """Decide whether --node (`node`) or --install-node (`version`) replaces the configured node. Returns the running
    node to use instead, or the version to install, or None if the nodes in `settings` stay."""
    if node is not None:
        kind, url = node.split("=", 1) if "=" in node.partition("://")[0] else ("", node)
        # Skip detection for a node that is already configured, so that `setup` also works while the node is down.
        is_stored = any(
            each.url.rstrip("/") == url.rstrip("/") and kind in {"", each.kind} for each in settings.nodes
        )
        return None if is_stored else node_or_version(node, None, may_ask=False)
    if version is None:
        return None
    if (
        machine.has_installed_node()
        or not machine.FLEET.exists()
        or read_fleet(machine.FLEET).fleet.node is None
    ):
        note("--install-node is only for a server without a node. The node stays as it is.")
        return None
    return str(checked("--install-node", version, Version))


async def _local_nodes() -> list[NamedNode]:
    """Detect the nodes on this host. Only the kinds' usual ports are probed, so that other programs get no requests."""
    usual = dict.fromkeys(conventions_of(kind).port for kind in adapters())
    listening = machine.local_ports()
    found = {}
    for port in (port for port in usual if port is not None and port in listening):
        nodes = candidates(f"http://{host_port(loopback(), port)}")
        node, observation = await detect(nodes, ProbeSettings(timeout=TIMEOUT), SteadyClock())
        if isinstance(observation.outcome, Reading) and is_node(observation.outcome):
            note(description(node, observation.outcome))
            chain = observation.outcome.chain
            ports = [port for port in likely_ports(node) if port in listening]
            found[port] = NamedNode(f"{node.kind}={node.url}", chain, await grpc_port_of(node, chain, ports))
    second_apis = {each.grpc_port for port, each in found.items() if each.grpc_port != port}
    return [each for port, each in found.items() if port not in second_apis]


def _chosen(nodes: Sequence[NamedNode], *, may_ask: bool) -> NamedNode:
    if len(nodes) == 1:
        return nodes[0]
    if not may_ask:
        options = "".join(f"\n  --node {each.text}" for each in nodes)
        raise Conflict(f"several nodes run on this server. Name the one to publish:{options}")
    for number, each in enumerate(nodes, start=1):
        note(f"  {number}. {each.text}")
    return nodes[int(ask("Number of the node to publish", Annotated[int, Field(ge=1, le=len(nodes))])) - 1]


def answers(
    stored: Answers | None, *, domain: str | None, email: str | None, pool: str | None, may_ask: bool
) -> Answers:
    """Combine the options with the stored answers, and ask for the rest if allowed. Raises BadDocument."""
    before = stored or Answers()

    def answer(option: str, given: str | None, earlier: str | None, question: str, kind: Any) -> str | None:
        if given is not None:
            return checked(option, given, kind) if given else None
        return _ask(question, kind) if may_ask and question else earlier

    domain = answer(
        "--domain", domain, before.domain, "Domain of this server, for HTTPS (empty for none)", Domain
    )
    pool = answer("--pool", pool, before.pool, "Registration page of a pool to join (empty for none)", Page)
    question = ""
    if pool or domain:
        question = "Your email address" + ("" if pool else " (empty for none)")
    email = answer("--email", email, before.email, question, Mailbox)
    if pool and not email:
        raise BadDocument.at("--email", "is missing: the pool sends you a link to confirm")
    return Answers(domain=domain, email=email, pool=pool)


def checked(option: str, text: str, kind: Any) -> str:
    """Validate an option's value. Raises BadDocument."""
    try:
        return str(TypeAdapter(kind).validate_python(text.strip()))
    except ValidationError as error:
        raise BadDocument.at(option, error.errors()[0]["msg"].removeprefix("Value error, ")) from None


def _ask(question: str, kind: Any) -> str | None:
    """Ask for a value that may be left empty."""
    return str(ask(question, kind | Literal[""], "")) or None
