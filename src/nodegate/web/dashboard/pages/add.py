"""Add a node: probe an address, then choose a name and a pool."""

from __future__ import annotations

from dataclasses import replace

from nicegui import ui

from nodegate.base.net.addresses import ipv4_part, local_host_port, split_host_port, url_host_port
from nodegate.base.text.redaction import shown_url
from nodegate.components import GatewayContext
from nodegate.errors import BadDocument, NodegateError, Refused, Unavailable
from nodegate.health.rules import assess, criteria_of
from nodegate.kinds import adapter_of
from nodegate.kinds.detect import candidates, description, is_node
from nodegate.model import Failure, Intent, Node, Ownership, Reading
from nodegate.model.companions import LABEL
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.probe.second_api import find_grpc
from nodegate.nodes.records.pools import endpoint_key, ids_by_endpoint
from nodegate.settings.nodes import default_id
from nodegate.settings.sections import ProbeSettings
from nodegate.web.api import intents
from nodegate.web.dashboard.actions import ACTOR, APPLY_TIMEOUT, ActionResult, perform
from nodegate.web.dashboard.dialogs import ownership_select
from nodegate.web.dashboard.elements import ROOT, card, enable, link, note, tag
from nodegate.web.dashboard.frame import Frame

INITIAL_HINT = "Probe the address first. Nothing is added until you confirm."


async def build(frame: Frame) -> None:
    if not frame.may_write:
        tag("p", "Your session is read-only. An operator can add nodes.")
        return
    _Form(frame)


class _Form:
    """Shows the address field first, and the rest once a node has responded."""

    def __init__(self, frame: Frame) -> None:
        self._frame = frame
        self._found: Node | None = None
        with card("Address"):
            with ui.element("form").classes("try").on("submit.prevent", self._probe):
                self._address = ui.input("URL of the node's API", placeholder="http://192.0.2.1:14265")
                self._address.classes("wide").props(
                    "outlined dense autofocus autocomplete=off spellcheck=false"
                )
                self._verify = ui.checkbox("Verify its TLS certificate", value=True)
                for box in (self._address, self._verify):
                    box.on_value_change(self._forget)
                self._button = tag("button", "Probe").classes("main").style("justify-self: end")
                self._button.props('type="submit"')
            note(
                "If you omit the port, the default ports are tried. The node's kind is detected automatically."
            )
            self._result = tag("p").props('role="status"').classes("effect")
        with (
            card("Name and pool") as self._details,
            ui.element("form").classes("try").on("submit.prevent", self._add),
        ):
            self._name = ui.input("Name").props("outlined dense autocomplete=off spellcheck=false")
            self._pool = ui.input("Pool").props("outlined dense autocomplete=off spellcheck=false")
            self._ownership = ownership_select()
            tag("button", "Add").classes("main").props('type="submit"').style("justify-self: start")
        with ui.element("p"):
            link("All nodes", f"{ROOT}/nodes")
        self._show(None, INITIAL_HINT)

    def _show(self, found: Node | None, text: str) -> None:
        self._found = found
        self._result.set_text(text)
        self._details.set_visibility(found is not None)

    def _forget(self) -> None:
        if self._found is not None:
            self._show(None, INITIAL_HINT)

    async def _probe(self) -> None:
        frame = self._frame
        self._show(None, "Probing…")
        enable(self._button, False)
        submitted = address, verify = str(self._address.value or ""), bool(self._verify.value)
        try:
            node, text = await perform(frame.hub, frame.session, probe_address, address, tls_verify=verify)
        except NodegateError as error:
            self._show(None, str(error))
            return
        finally:
            enable(self._button, True)
        if submitted != (str(self._address.value or ""), bool(self._verify.value)):
            self._show(None, INITIAL_HINT)
            return
        self._name.set_value(default_id(node.url))
        self._pool.set_value(node.pool)
        self._show(node, text)

    async def _add(self) -> None:
        found = self._found
        if found is None:
            return
        name = str(self._name.value or "")
        pool = str(self._pool.value or "")
        if self._ownership.value:
            found = replace(found, ownership=Ownership(self._ownership.value))
        if await self._frame.run(add_node, found, name=name, pool=pool):
            self._address.set_value("")
            self._ownership.set_value("")
            self._show(None, f"{name or default_id(found.url)} is added. You can add another.")


PROBE_TIMEOUT = 10.0
"""Seconds to detect a node, as on the command line: the node or this machine may be busy."""
_STRAY_CHARACTERS = " \t\r\n\"'<>,;\u200b\ufeff"
"""Stray characters around an address that was copied from a mail, a chat or a list."""


async def probe_address(context: GatewayContext, typed: str, *, tls_verify: bool) -> tuple[Node, str]:
    """Detect the node at an address; return it, in its likeliest pool, with a description. Raises Refused for this
    gateway's own address, BadDocument for an invalid one, Unavailable if no node responds."""
    address = typed.strip(_STRAY_CHARACTERS)
    if not address:
        raise BadDocument.at("address", "enter the address of the node's API, such as http://192.0.2.1:14265")
    try:
        nodes = candidates(address, tls_verify=tls_verify)
    except ValueError as error:
        raise BadDocument.at("address", str(error)) from error
    node, observation = await detect(nodes, ProbeSettings(timeout=PROBE_TIMEOUT), context.clock)
    reading = observation.outcome
    if isinstance(reading, Failure):
        raise Unavailable(f"{shown_url(address)}: {reading.text}")
    listeners = context.settings.gateway.client_addresses
    over_ipv4 = map(ipv4_part, listeners)
    if url_host_port(node.url) in {split_host_port(local_host_port(own)) for own in (*listeners, *over_ipv4)}:
        raise Refused(f"{node.url} is this gateway itself; give the address of a node behind it")
    node = replace(node, pool=pool_for(context, node.kind))
    criteria = criteria_of(adapter_of(node.kind).criteria, context.settings.pool(node.pool))
    findings = assess(reading, criteria, now=observation.at, latency=observation.latency)
    warnings = []
    if is_node(reading):
        warnings = [finding.text for finding in findings]
    if names := ids_by_endpoint(context.snapshot().nodes).get(endpoint_key(node)):
        warnings.append(  # a duplicate may be intended, but it then gets more requests
            f"pool {node.pool} has this address already, as {' and '.join(names)}; "
            "under another name it gets the requests of another node"
        )
    text = f"{description(node, reading)}{_facts(reading)}."
    if context.settings.pool(node.pool).grpc and (
        port := await find_grpc(node, reading.chain, context.clock)
    ):
        node = replace(node, labels={LABEL: str(port)})
        text += f" It also has gRPC, on port {port}."
    if warnings:
        return node, f"{text} Warning: {'; '.join(warnings)}."
    return node, text


def pool_for(context: GatewayContext, kind: str) -> str:
    """Suggest a pool for a new node of this kind. Prefer a pool that already holds the kind, then `main` if that name
    is unused, and otherwise a new pool named after the kind."""
    pools = context.settings.pools
    kinds = {name: pool.kind for name, pool in pools.items() if pool.kind is not None}
    kinds |= {node.pool: node.kind for node in context.snapshot().nodes}
    new_pool = kind if "main" in kinds else "main"
    return next((pool for pool, held in sorted(kinds.items()) if held == kind), new_pool)


async def add_node(context: GatewayContext, node: Node, *, name: str, pool: str) -> ActionResult:
    """Add a detected node to the registry, with the id `name`, or one derived from its address if `name` is empty.
    Raises BadDocument, Unavailable, or Conflict if the id is taken."""
    fields: dict[str, object] = {"url": node.url, "kind": node.kind, "tls_verify": node.tls_verify}
    given = {
        "options": dict(node.options),
        "id": name.strip(),
        "pool": pool.strip(),
        "headers": dict(node.headers),
        "labels": dict(node.labels),
        "key": node.key,
        "ownership": node.ownership,
    }
    stored = await intents.declare(
        context, fields | {key: value for key, value in given.items() if value}, by=ACTOR
    )
    await intents.wait_until_applied(context, stored, within=APPLY_TIMEOUT)

    async def undo(context: GatewayContext) -> ActionResult:
        await intents.change(context, stored.id, {"intent": Intent.REMOVE.value}, None, by=ACTOR)
        return ActionResult(text=f"{stored.id} is being removed")

    return ActionResult(text=f"{stored.id} is added; it serves as soon as it has proven healthy", undo=undo)


def _facts(reading: Reading) -> str:
    text = ""
    if reading.height is not None:
        text += f", height {reading.height:,}"
    if reading.peers is not None:
        text += f", {reading.peers:,} neighbours"
    return text
