"""The card with an own node's neighbours. The node is polled only while its page is open."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

from nicegui import ui

from nodegate.base.text.formats import plural, readable, span
from nodegate.errors import NodegateError
from nodegate.model import Node, Seconds
from nodegate.nodes.neighbours import own, tracks
from nodegate.nodes.neighbours.tracks import Track
from nodegate.nodes.neighbours.values import NodeKind
from nodegate.web.api.intents import require_node
from nodegate.web.dashboard import neighbour_actions
from nodegate.web.dashboard.dialogs import ask_confirmation, dialog_buttons, may_open_dialog, open_dialog
from nodegate.web.dashboard.elements import button, card, error_line, note, tag
from nodegate.web.dashboard.formats import number
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction

POLL_INTERVAL = 3.0
METRICS_INTERVAL = 10.0
"""Seconds between two reads of an IOTA Rebased node's metrics, which are large."""
MAX_GAP = Seconds(3 * POLL_INTERVAL)

STORED = "The node stores each change in its peering.json, so it survives a restart if that file is writable."
FORGOTTEN = (
    "IRI forgets each change when it restarts. For a lasting one, run `nodegate neighbours add` or `remove` "
    "with `--file` on the node's host."
)
GUEST = "It was not added here, so it can connect again, as long as its owner lists your node."
STAYS = "IRI keeps it until it restarts"
QUIET = "No neighbour has had anything new for {}. The network is quiet, or the node is cut off from it."
QUIET_NETWORK_SECONDS = 60.0
FIXED = "The node names only some of its peers. To change them, edit p2p-config.seed-peers in its fullnode.yaml, and restart it."

_EXAMPLES = {NodeKind.IRI: "tcp://HOST:15600", NodeKind.HORNET: "/dns/HOST/tcp/15600/p2p/PEER_ID"}
_RATES = {"all": "Received", "new": "New", "invalid": "Invalid", "sent": "Sent"}


def _is_quiet(track: Track) -> bool:
    """True if the neighbour has been silent for a full poll interval. A shorter silence means nothing, because two
    polls can be a moment apart, as after a change."""
    return track.quiet >= POLL_INTERVAL


def _state(track: Track) -> str:
    if track.neighbour.connected is False:
        return "gone"
    if _is_quiet(track):
        return track.state.value
    return "live" if any(track.news) else "unknown"


def _detail(track: Track) -> str:
    if track.neighbour.connected is False:
        return "not connected: has its owner added your node?" if track.neighbour.resolved else STAYS
    return f"nothing new for {span(track.quiet)}" if _is_quiet(track) else ""


def _caption(track: Track) -> str:
    neighbour = track.neighbour
    address = "" if neighbour.address == neighbour.name else readable(neighbour.address)
    return ", ".join(filter(None, (address, neighbour.remark)))


def _rate(counter: str, track: Track) -> str:
    rate = track.per_minute.get(counter)
    return number(None if rate is None else round(rate))


NEIGHBOURS = (
    Column("name", "Neighbour", text=lambda track: readable(track.neighbour.name), under=_caption),
    Column("state", "Activity", "status", text=_state, under=_detail),
    *(
        Column(name, f"{label} per minute", "number", text=partial(_rate, name), extra=name != "new")
        for name, label in _RATES.items()
    ),
)
PEERS = (
    Column("id", "Peer", "code", text=lambda peer: readable(peer.id)),
    Column("state", "Connected", text=lambda peer: {True: "yes", False: "no", None: "-"}[peer.connected]),
    Column("round_trip_ms", "Round trip (ms)", "count"),
    Column("sent_packets", "Packets sent", "count"),
    Column("lost_packets", "Packets lost", "count"),
)


def neighbours_card(frame: Frame, node: Node) -> None:
    """Add the card, if the node is an own one of a kind that reports its neighbours."""
    if own.has_neighbour_api(node):
        with card("Neighbours"):
            _Neighbours(frame, node)
    elif own.has_peer_metrics(node):
        with card("Peers"):
            _rebased_peers(frame, node.id)


class _Neighbours:
    """The table of an IRI or HORNET node's neighbours, with the buttons that change them."""

    def __init__(self, frame: Frame, node: Node) -> None:
        self._frame = frame
        self._node_id = node.id
        self._kind = NodeKind(node.kind)
        self._tracks: tuple[Track, ...] = ()
        self._grid = Grid(
            frame,
            "Neighbours",
            "neighbour",
            NEIGHBOURS,
            key=lambda track: track.neighbour.uri,
            act=self._remove_button,
            empty="The node has no neighbours.",
        )
        if frame.may_write:
            with self._grid.tools:
                button("Add a neighbour", self._add)
        self._network = note()
        self._lifetime = note()
        self._poll = _polling(frame, node.id, self._read, self._forget, POLL_INTERVAL)

    async def _read(self, node: Node) -> None:
        context = self._frame.context
        client = await neighbour_actions.client_of(context, node)
        self._lifetime.set_text(
            STORED if neighbour_actions.is_lasting(context.snapshot(), node) else FORGOTTEN
        )
        found = await client.neighbours()
        now = context.clock.now()
        self._tracks = tracks.observed(self._tracks, found, now, max_gap=MAX_GAP, grace=tracks.GRACE)
        self._grid.show(self._tracks)
        quiet = min((track.quiet for track in self._tracks), default=tracks.NONE)
        self._network.set_text(QUIET.format(span(quiet)) if quiet >= QUIET_NETWORK_SECONDS else "")

    def _forget(self) -> None:
        """After a failed poll, keep listing the node's last known neighbours, but clear their outdated activity
        figures."""
        self._network.set_text("")
        if self._tracks:
            self._grid.show(
                Track(neighbour=replace(track.neighbour, connected=None), samples=track.samples[-1:])
                for track in self._tracks
            )

    async def _add(self) -> None:
        if not may_open_dialog(self._frame):
            return
        with open_dialog(self._frame, f"Add a neighbour to {self._node_id}") as dialog:
            address = ui.input("Address", placeholder=_EXAMPLES[self._kind])
            address.props("outlined dense autofocus maxlength=400")
            alias = ui.input("Name (optional)").props("outlined dense maxlength=100")
            alias.set_visibility(self._kind is NodeKind.HORNET)
            tag("p", f"Its owner must add your node too. {self._lifetime.text}").classes("effect")
            dialog_buttons(dialog, "Add")
        if await dialog:
            await self._frame.run(neighbour_actions.add, self._node_id, str(address.value), str(alias.value))
            await self._poll()

    def _remove_button(self, track: Track) -> RowAction | None:
        if not track.neighbour.resolved:
            return None
        return RowAction("Remove", f"Remove {readable(track.neighbour.name)}", partial(self._remove, track))

    async def _remove(self, track: Track) -> None:
        neighbour = track.neighbour
        lifetime = GUEST if neighbour.is_guest else self._lifetime.text
        effect = f"The node then has {plural(len(self._tracks) - 1, 'neighbour')}. {lifetime}"
        if await ask_confirmation(self._frame, f"Remove {readable(neighbour.name)}?", effect, "Remove it"):
            await self._frame.run(neighbour_actions.remove, self._node_id, neighbour.uri)
            await self._poll()


def _rebased_peers(frame: Frame, node_id: str) -> None:
    count = tag("p")
    grid = Grid(frame, "Peers", "named peer", PEERS, key="id", empty="")
    note(FIXED)

    async def read(node: Node) -> None:
        peers = await own.rebased_peers(
            node, neighbour_actions.verified_address(frame.context.snapshot(), node_id)
        )
        count.set_text(f"The node is connected to {plural(peers.count, 'peer')}.")
        grid.show(peers.named)

    def forget() -> None:
        count.set_text("")
        grid.show(())

    _polling(frame, node_id, read, forget, METRICS_INTERVAL)


def _polling(
    frame: Frame,
    node_id: str,
    read: Callable[[Node], Awaitable[None]],
    forget: Callable[[], None],
    interval: float,
) -> Callable[[], Awaitable[None]]:
    """Poll a node while its page is open: call `read` with the node's record every `interval` seconds. Return a
    function that polls at once.

    If `read` fails, the error is shown on the page, and `forget` is called to clear the outdated figures.
    """
    errors = error_line()

    async def poll() -> None:
        if frame.hub.sessions.get(frame.session, frame.hub.now()) is None:
            return
        try:
            await read(require_node(frame.context.snapshot().nodes, node_id))
        except NodegateError as error:
            errors.set_text(readable(f"There are no current figures: {error}"))
            forget()
        else:
            errors.set_text("")

    ui.timer(interval, poll)
    return poll
