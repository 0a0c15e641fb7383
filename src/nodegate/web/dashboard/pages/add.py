"""Add a node: an address, what answers there, and its place in the fleet."""

from __future__ import annotations

from dataclasses import replace

from nicegui import ui

from nodegate.common.addresses import own_place, split_host_port, url_host_port
from nodegate.common.errors import BadDocument, NodegateError, Refused, Unavailable
from nodegate.common.model import Failure, Intent, Node, Reading
from nodegate.common.redaction import without_secrets
from nodegate.common.settings import ProbeSettings, default_id
from nodegate.context import GatewayContext
from nodegate.core.health import assess
from nodegate.core.health.rules import criteria_of
from nodegate.nodes.kinds import adapter_of
from nodegate.nodes.kinds.detect import candidates, description, is_node
from nodegate.nodes.probe.detect import detect
from nodegate.nodes.registry.records.pools import names_by_place, place_in_pool
from nodegate.web.api import intents
from nodegate.web.dashboard.actions import BY, SEEN_WITHIN, ActionResult, perform
from nodegate.web.dashboard.elements import ROOT, card, enable, link, note, tag
from nodegate.web.dashboard.frame import Frame

FIRST = "Nothing is added before you have seen what answers."


async def build(frame: Frame) -> None:
    if not frame.may_write:
        tag("p", "You are logged in to look only. An operator can add nodes.")
        return
    _Form(frame)


class _Form:
    """First the address; the rest appears when a node has answered."""

    def __init__(self, frame: Frame) -> None:
        self._frame = frame
        self._found: Node | None = None
        with card("Where is it?"):
            with ui.element("form").classes("try").on("submit.prevent", self._ask):
                self._address = ui.input("Address of its API", placeholder="http://192.0.2.1:14265")
                self._address.classes("wide").props(
                    "outlined dense autofocus autocomplete=off spellcheck=false"
                )
                self._verify = ui.checkbox("Check its certificate", value=True)
                for box in (self._address, self._verify):
                    box.on_value_change(self._forget)
                self._button = tag("button", "Ask it").classes("main").style("justify-self: end")
                self._button.props('type="submit"')
            note("Without a port the usual ones are tried. The kind of the node is found by asking it.")
            self._answer = tag("p").props('role="status"').classes("effect")
        with card("Add it") as self._rest, ui.element("form").classes("try").on("submit.prevent", self._add):
            self._name = ui.input("Name").props("outlined dense autocomplete=off spellcheck=false")
            self._pool = ui.input("Pool").props("outlined dense autocomplete=off spellcheck=false")
            tag("button", "Add").classes("main").props('type="submit"').style("justify-self: start")
        with ui.element("p"):
            link("All nodes", f"{ROOT}/nodes")
        self._show(None, FIRST)

    def _show(self, found: Node | None, text: str) -> None:
        self._found = found
        self._answer.set_text(text)
        self._rest.set_visibility(found is not None)

    def _forget(self) -> None:
        """What was found is not what answers at another address."""
        if self._found is not None:
            self._show(None, FIRST)

    async def _ask(self) -> None:
        frame = self._frame
        self._show(None, "Asking…")
        enable(self._button, False)
        asked = address, verify = str(self._address.value or ""), bool(self._verify.value)
        try:
            node, text = await perform(frame.hub, frame.session, ask_address, address, tls_verify=verify)
        except NodegateError as error:
            self._show(None, str(error))
            return
        finally:
            enable(self._button, True)
        if asked != (str(self._address.value or ""), bool(self._verify.value)):
            self._show(None, FIRST)
            return
        self._name.set_value(default_id(node.url))
        self._pool.set_value(node.pool)
        self._show(node, text)

    async def _add(self) -> None:
        found = self._found
        if found is None:
            return
        name, pool = str(self._name.value or ""), str(self._pool.value or "")
        if await self._frame.run(add_node, found, name=name, pool=pool):
            self._address.set_value("")
            self._show(None, f"{name or default_id(found.url)} is added. Here is room for the next one.")


TIMEOUT = 10.0
"""Seconds in which an address has to answer, as on the command line: the node or this machine may be busy."""
_AROUND = " \t\r\n\"'<>,;\u200b\ufeff"
"""Characters around an address that come along when it is copied from a mail, a chat or a list."""


async def ask_address(context: GatewayContext, typed: str, *, tls_verify: bool) -> tuple[Node, str]:
    """The node that answers at an address, in the pool that it most likely joins, and what there is to say of it. Raises Refused for this gateway's own address, BadDocument for what is no address,
    Unavailable when no node answers."""
    place = typed.strip(_AROUND)
    if not place:
        raise BadDocument.at("address", "write where the node's API answers, such as http://192.0.2.1:14265")
    try:
        nodes = candidates(place, tls_verify=tls_verify)
    except ValueError as error:
        raise BadDocument.at("address", str(error)) from error
    node, observation = await detect(nodes, ProbeSettings(timeout=TIMEOUT), context.clock)
    reading = observation.outcome
    if isinstance(reading, Failure):
        raise Unavailable(f"{without_secrets(place)}: {reading.text}")
    if url_host_port(node.url) in {
        split_host_port(own_place(own)) for own in context.settings.gateway.listen
    }:
        raise Refused(f"{node.url} is this gateway itself; give the address of a node behind it")
    node = replace(node, pool=pool_for(context, node.kind))
    criteria = criteria_of(adapter_of(node.kind).criteria, context.settings.pool(node.pool))
    findings = assess(reading, criteria, now=observation.at, latency=observation.latency)
    warnings = [finding.text for finding in findings] if is_node(reading) else []
    if names := names_by_place(context.snapshot().nodes).get(place_in_pool(node)):
        warnings.append(  # to add it again may be meant, but it gets more requests then
            f"pool {node.pool} has this address already, as {' and '.join(names)}; "
            "under another name it gets the requests of another node"
        )
    text = f"{description(node, reading)}{_facts(reading)}."
    return node, f"{text} But: {'; '.join(warnings)}." if warnings else text


def pool_for(context: GatewayContext, kind: str) -> str:
    """The pool that a node of this kind most likely joins: one that has such nodes, `main` if it is free, else a new one."""
    pools = context.settings.pools
    kinds = {name: pool.kind for name, pool in pools.items() if pool.kind is not None}
    kinds |= {node.pool: node.kind for node in context.snapshot().nodes}
    return next(
        (pool for pool, held in sorted(kinds.items()) if held == kind), kind if "main" in kinds else "main"
    )


async def add_node(context: GatewayContext, node: Node, *, name: str, pool: str) -> ActionResult:
    """Declare a node that was found, with an id made of its address if `name` is empty. Raises as `intents.declare`."""
    fields: dict[str, object] = {"url": node.url, "kind": node.kind, "tls_verify": node.tls_verify}
    given = {
        "options": dict(node.options), "id": name.strip(), "pool": pool.strip(), "headers": dict(node.headers),
        "key": node.key,
    }  # fmt: skip
    stored = await intents.declare(
        context, fields | {key: value for key, value in given.items() if value}, by=BY
    )
    await intents.applied(context, stored, within=SEEN_WITHIN)

    async def undo(context: GatewayContext) -> ActionResult:
        await intents.change(context, stored.id, {"intent": Intent.REMOVE.value}, None, by=BY)
        return ActionResult(text=f"{stored.id} leaves again")

    return ActionResult(text=f"{stored.id} is added; it serves as soon as it has proven healthy", undo=undo)


def _facts(reading: Reading) -> str:
    parts = [f"height {reading.height:,}"] if reading.height is not None else []
    parts += [f"{reading.peers:,} neighbours"] if reading.peers is not None else []
    return f", {', '.join(parts)}" if parts else ""
