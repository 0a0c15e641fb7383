"""The prompts of `nodegate setup`, and the detection of a local node."""

from __future__ import annotations

import asyncio
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, TypeAdapter, ValidationError

from nodegate.cli.common.detection import TIMEOUT, NamedNode, grpc_port_of, with_kinds
from nodegate.cli.common.output import ask, note
from nodegate.common.addresses import host_port
from nodegate.common.errors import BadDocument, NotFound
from nodegate.common.families import loopback
from nodegate.common.model import Reading
from nodegate.common.settings import ProbeSettings, checked_url
from nodegate.gateway.daemon.clock import SteadyClock
from nodegate.nodes.kinds import adapters, conventions_of
from nodegate.nodes.kinds.detect import candidates, description, is_node
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.probe.second_api import likely_ports
from nodegate.tools.host.provision.document import Domain, Mailbox, Version
from nodegate.tools.host.provision.rebased import RELEASES
from nodegate.tools.host.setup import machine
from nodegate.tools.host.setup.answers import Answers

Page = Annotated[str, AfterValidator(checked_url)]


def node_or_version(node: str | None, version: str | None, *, may_ask: bool) -> NamedNode | str:
    """The node to publish, or else the version of IOTA's node to install. Raises NotFound and BadDocument."""
    if node is not None:
        return with_kinds([node], with_grpc=True)[0]
    if found := asyncio.run(_local_node()):
        return found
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


async def _local_node() -> NamedNode | None:
    """The first node on a port that is usual for a kind. Other programs' ports get no request."""
    usual = dict.fromkeys(conventions_of(kind).port for kind in adapters())
    listening = machine.local_ports()
    for port in (port for port in usual if port is not None and port in listening):
        nodes = candidates(f"http://{host_port(loopback(), port)}")
        node, observation = await detect(nodes, ProbeSettings(timeout=TIMEOUT), SteadyClock())
        if isinstance(observation.outcome, Reading) and is_node(observation.outcome):
            note(description(node, observation.outcome))
            chain = observation.outcome.chain
            ports = [port for port in likely_ports(node) if port in listening]
            return NamedNode(f"{node.kind}={node.url}", chain, await grpc_port_of(node, chain, ports))
    return None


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
