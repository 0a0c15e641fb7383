"""Turns the upstreams of another gateway's files into the entries of a node list. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence, Set
from typing import Any

from nodegate.errors import Fault
from nodegate.nodes.records.lists.endpoints import resolve, websocket_url
from nodegate.nodes.records.lists.fields import BACKUP_TIER, Entry, Listing, Unusable, fields_of
from nodegate.nodes.records.lists.gateways import GatewayFile, Upstream
from nodegate.nodes.records.lists.variables import UnusableUpstream, Variables
from nodegate.settings.checks import checked_node_url
from nodegate.settings.nodes import default_id


def listing_of(files: Sequence[GatewayFile], variables: Variables) -> Listing:
    """Convert the upstreams in another gateway's configuration `files` (the main file first) to a node list. If they
    serve several chains, each chain gets its own pool."""
    upstreams = [(file, upstream) for file in files for upstream in file.upstreams]
    has_pools = len({str(variables.shown(each.chain)) for _, each in upstreams if each.chain}) > 1
    entries: dict[int, Entry] = {}
    literal = set()
    unusable = []
    notes: list[Fault] = []
    for position, (file, upstream) in enumerate(upstreams, start=1):
        line = file.line_of(upstream.path) or 1
        place = f"in line {line}" if file is files[0] else f"in {file.name}:{line}"
        try:
            if upstream.refusal:
                raise UnusableUpstream(upstream.refusal)
            access = resolve(upstream.endpoint, variables)
        except UnusableUpstream as error:
            unusable.append(Unusable(f"{upstream.fields.get('name') or 'the upstream'} {place}", str(error)))
            continue
        fields = _fields(upstream, variables, has_pools=has_pools) | access.fields()
        if upstream.endpoint.ws_url:
            try:
                fields["ws_url"] = websocket_url(upstream.endpoint.ws_url, access, variables)
            except UnusableUpstream as error:
                unusable.append(Unusable(f"the WebSocket URL {place}", str(error)))
        # Merge duplicates, because eRPC's projects often repeat an upstream.
        first = next((number for number, entry in entries.items() if entry.value == fields), position)
        entry = entries.setdefault(first, Entry(fields, line, file.name))
        if not upstream.chain:  # a stated chain selects the pool by itself
            entries[first] = entry._replace(blocks=entry.blocks + upstream.blocks)
        if file is files[0] and set(variables.names_in(upstream.endpoint.url)) <= {access.reference}:
            literal.add(position)
        if access.reference and variables.environ is not None and not variables.value_of(access.reference):
            message = (
                f"the variable {access.reference} is not set here; the gateway needs it in its environment"
            )
            if all(note.message != message for note in notes):
                notes.append(Fault(file=file.name, line=line, key="", message=message))
    ignored = dict.fromkeys(str(name) for _, each in upstreams for name in each.rest if name != "ownership")
    distinct = _with_distinct_ids(entries, literal)
    return Listing(distinct, ignored, unusable=unusable, kind=files[0].kind, notes=notes)


def _fields(upstream: Upstream, variables: Variables, *, has_pools: bool) -> dict[str, Any]:
    """The upstream's node fields, except for its URL and credentials."""
    fields = {
        name: variables.shown(value) for name, value in upstream.fields.items() if value not in (None, {})
    }
    if "ownership" in upstream.rest:
        fields["ownership"] = upstream.rest["ownership"]
    if upstream.backup:
        fields["tier"] = BACKUP_TIER
    if has_pools and (chain := variables.shown(upstream.chain)):
        fields["pool"] = f"chain-{chain}" if str(chain).isdigit() else chain
    return fields


def _with_distinct_ids(entries: Mapping[int, Entry], literal: Set[int]) -> list[Entry]:
    """Give distinct ids to unnamed upstreams that would get the same id from their host, such as one provider's
    upstreams for several chains.

    `entries` are keyed by the upstream's position in the configuration. That position becomes the id's suffix, so that
    an id does not change when another upstream is unusable.

    `literal` has the positions of the main file's upstreams whose URL needs no variable expanded. If only one upstream
    of a host is among them, it gets no suffix. Its id then does not depend on which variables are set or which includes
    are found.
    """
    ids = {position: _default_id(entry) for position, entry in entries.items()}
    counts = Counter(ids.values())
    literal_counts = Counter(name for position, name in ids.items() if position in literal)
    distinct = []
    for position, entry in entries.items():
        name = ids[position]
        is_alone = (literal_counts if position in literal else counts)[name] == 1
        if name and not is_alone and isinstance(entry.value, Mapping):
            distinct.append(entry._replace(value={**entry.value, "id": f"{name[:56]}-{position}"}))
        else:
            distinct.append(entry)
    return distinct


def _default_id(entry: Entry) -> str:
    """The node id that a list entry gets by default, derived from its URL. Returns "" if the entry has its own id or
    name, or if its URL is invalid; validation reports that later."""
    fields, _ = fields_of(entry.value)
    try:
        return "" if "id" in fields else default_id(checked_node_url(str(fields["url"])))
    except ValueError:
        return ""
