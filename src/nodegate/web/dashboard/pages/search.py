"""Search for a request, trace, API key, client, node or method. An empty query shows the latest errors."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from nicegui import ui

from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.tables import Tables, client_id
from nodegate.model.access import Right
from nodegate.model.clients import KEY_CLIENT_PREFIX
from nodegate.policy.difference import is_open
from nodegate.views.nodes import node_detail
from nodegate.views.policy import ClientRow
from nodegate.views.requests import normalise_client
from nodegate.views.why import Explanation
from nodegate.web.api.clients import MAX_TOP, Open, Recent, clients_document
from nodegate.web.api.keys import keys_of
from nodegate.web.api.requests import show_request
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.dialogs import ask_change
from nodegate.web.dashboard.elements import (
    ROOT,
    button,
    card,
    facts,
    key_page,
    link,
    node_page,
    note,
    search_page,
    status_label,
    tag,
)
from nodegate.web.dashboard.formats import state
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.hub import LiveData
from nodegate.web.dashboard.tables import allow_link, errors_card

MAX_LISTED = 20
"""Maximum number of nodes or keys listed."""


async def build(frame: Frame) -> None:
    query = ui.context.client.request.query_params.get("q", "").strip()
    data = await frame.hub.latest()
    known = False
    if query:
        nodes = _nodes(frame, data, query)
        methods = _methods(frame, query)
        clients = await _clients(frame, data, query)
        keys = await _keys(frame, query)
        known = bool(nodes) or bool(keys) or methods or clients
        if not known and await _request(frame, query, alone=nodes is None and keys is None):
            return
    errors_card(
        frame,
        f"Latest errors of {query}" if known else "Latest errors",
        "The access log has no refused or failed requests.",
        query if known else None,
    )


async def _request(frame: Frame, query: str, *, alone: bool) -> bool:
    """Show the explanation of the request whose id is `query`, and return whether it was found. `alone` means that the
    search has no other results, so a "Nothing found" card is shown if this fails too."""
    try:
        found = await show_request(frame.context, query)
    except NodegateError as error:
        if alone:
            with card("Nothing found"):
                tag("p", f"No key, node, method or client matches {query!r}.")
                note(f"{error}.")
        return False
    line = found.line
    rule = found.rule
    client = str((line.get("key") and f"key:{line['key']}") or line["client"])
    with card("Outcome of this request"):
        with ui.element("div").classes("row-of"):
            verdict = str(line["verdict"])
            status_label(verdict)
            ui.label(found.reason or found.outcome)
            ui.element("span").classes("grow")
            allow_link(frame, str(line.get("kind")), rule, str(line.get("method") or ""), client)
        facts({name: frame.zone.text(text) for name, text in _explained(found).items() if text})
        with ui.element("p"):
            link(f"All errors of {client}", search_page(client))
            if key := line.get("key"):
                tag("span", " · ")
                link(f"Key {key}", key_page(str(key)))
            if found.node is not None:
                tag("span", " · ")
                link(f"Node {found.node}", node_page(found.node))
    others = {
        "Attempts": tuple(f"{number}. {each.text}" for number, each in enumerate(found.attempts, start=1)),
        "Other calls in the same batch or WebSocket": found.batch,
        "Other requests in the same trace": found.same_trace,
    }
    for title, texts in others.items():
        if texts:
            with card(title), ui.element("ul"):
                for text in texts:
                    tag("li", text).classes("sentence")
    return True


def _explained(found: Explanation) -> dict[str, str]:
    spent = ", ".join(f"{stretch.name} {stretch.ms} ms" for stretch in found.times)
    return {
        "Request": found.asked,
        "Outcome": found.outcome,
        "Rule": found.limit or found.rule or "",
        "What to do": "; ".join(found.advice),
        "Time": f"{found.total_ms} ms" + (f": {spent}" if spent else "") if found.total_ms else "",
        "Attempts": str(found.retries + 1) if found.retries and not found.attempts else "",
        "Termination": "" if found.termination is None else found.termination.text,
        "Request ID": found.id,
        "Trace ID": found.trace or "",
    }


def _nodes(frame: Frame, data: LiveData, query: str) -> bool | None:
    """Show matching nodes. Returns True for an exact name or address, False for partial matches, None for none."""
    exact = node_detail(data.snapshot, query)
    text = query.casefold()
    if exact is not None:
        found = [data.rows[exact.id]]
    else:
        rows = data.rows.values()
        found = [row for row in rows if text in f"{row['id']} {row['url']} {row['alias']}".casefold()]
    if not found:
        return None
    with card("Nodes"), ui.element("ul").classes("found"):
        for row in found[:MAX_LISTED]:
            with ui.element("li").classes("row-of"):
                link(row["id"], node_page(row["id"]))
                status_label(state(row))
                ui.label("; ".join(row["reasons"])).classes("soft")
                if frame.may_write and exact is not None:
                    button("Change", partial(ask_change, frame, row), label=f"Change {row['id']}")
        if len(found) > MAX_LISTED:
            tag("li", f"and {len(found) - MAX_LISTED:,} more").classes("soft")
    return exact is not None


async def _keys(frame: Frame, query: str) -> bool | None:
    """Show matching API keys. Returns True for an exact name, False for partial matches, None for none."""
    try:
        rows = await (await keys_of(frame.context)).rows()
    except NodegateError:
        return None
    name = query.removeprefix(KEY_CLIENT_PREFIX)
    with_notes = frame.role.may(Right.OWNERS)  # a note may identify a customer
    text = name.casefold()
    found = [
        row for row in rows if text in row.name.casefold() or (with_notes and text in row.note.casefold())
    ]
    if not found:
        return None
    found.sort(key=lambda row: row.name != name)
    with card("API keys"), ui.element("ul").classes("found"):
        for row in found[:MAX_LISTED]:
            with ui.element("li").classes("row-of"):
                link(row.name, key_page(row.name))
                status_label(row.status)
                if with_notes:
                    ui.label(row.note).classes("soft")
        if len(found) > MAX_LISTED:
            tag("li", f"and {len(found) - MAX_LISTED:,} more").classes("soft")
    return found[0].name == name


def _methods(frame: Frame, query: str) -> bool:
    policies = frame.context.policies
    known = {kind: policies.loaded(kind).policy for kind in policies.kinds()}
    found = {kind: policy for kind, policy in known.items() if query in policy.methods}
    if not found:
        return False
    with card(f"Method {query}"), ui.element("ul").classes("found"):
        for kind, policy in found.items():
            with ui.element("li").classes("row-of"):
                word = "open" if is_open(policy, query) else "closed"
                status_label(word)
                link(f"in the policy of {kind}", f"{ROOT}/policy?kind={kind}&methods={query}")
                if word == "closed":
                    allow_link(frame, kind, "method-denied", query, "")
    return True


async def _clients(frame: Frame, data: LiveData, query: str) -> bool:
    account = normalise_client(query)
    try:
        tables = await frame.context.firewall.tables(also=[client_id(account)])
    except NodegateError:  # the query is not a client id, or HAProxy is unreachable
        return False
    document = clients_document(*_only(account, tables, data), top=MAX_TOP, by="requests")
    rows = document.clients
    ban = next((ban for ban in document.bans if ban.client == account), None)
    if not rows and ban is None:
        return False
    with card(f"Client {account}"):
        with ui.element("div").classes("row-of"):
            status_label("banned" if ban else "not banned", "banned" if ban else "up")
            if ban is not None:
                ui.label(f"by the {ban.by} until {frame.zone.date(ban.until)}")
            ui.element("span").classes("grow")
            if frame.may_write and ban is not None:
                button("Lift the ban", lambda: frame.run(actions.unban, account), main=True)
            elif frame.may_write and not account.startswith("key:"):
                button("Ban 10 min", lambda: frame.run(actions.ban, account, 600))
        for row in rows:
            _client(frame, row)
    return True


def _only(account: str, tables: Tables, data: LiveData) -> tuple[Tables, Open | None, Recent]:
    """Filter the data to one client."""
    its = tuple(client for client in tables.clients if client.client == account)
    open_ = (
        None if data.open is None else {of: counts for of, counts in data.open.items() if of[1] == account}
    )
    recent = {of: use for of, use in data.recent.items() if of[1] == account}
    return replace(tables, clients=its), open_, recent


def _client(frame: Frame, row: ClientRow) -> None:
    use = row.recent
    message = ""
    if use is not None and use.rule is not None:
        message = f"{use.reason or 'refused'} (rule {use.rule})"
    facts(
        {
            "Kind": row.kind,
            "Requests in 10 s": f"{row.rate_10s:,}",
            "Refused in the last minute": f"{row.refused:,}" + (f" of {use.requests:,}" if use else ""),
            **({"Refusal message": message} if message else {}),
            "Node time in the last minute": f"{use.node_ms:,} ms" if use else "none",
        }
    )
    if use is not None and use.rule is not None:
        with ui.element("p").classes("row-of"):
            allow_link(frame, row.kind, use.rule, use.asked, row.client)
            if use.request:
                link("Explain its latest request", search_page(use.request))
