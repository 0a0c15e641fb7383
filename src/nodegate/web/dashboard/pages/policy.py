"""Policy: the allowed methods, refusals by rule, and forms to try a request and to change the policy."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any
from urllib.parse import urlencode

from nicegui import ui

from nodegate.base.text.formats import plural
from nodegate.errors import NodegateError
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.library import refresh_keys
from nodegate.haproxy.runtime.tables import MethodCount, RuleCount
from nodegate.policy.active import of_kind
from nodegate.policy.difference import format_client_limits, is_open
from nodegate.policy.key_requirement import with_key_required
from nodegate.policy.limits import remedy, with_values
from nodegate.policy.reasons import RULES
from nodegate.policy.values import UNLISTED, Policy, Price, Rate
from nodegate.views.policy import PolicyPreview
from nodegate.web.api.policy import dry_run_request, ordinary_request, preview
from nodegate.web.dashboard import actions
from nodegate.web.dashboard.dialogs import ask_confirmation
from nodegate.web.dashboard.elements import (
    ROOT,
    button,
    card,
    enable,
    error_line,
    facts,
    link,
    note,
    status_label,
    tag,
)
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid, RowAction
from nodegate.web.dashboard.hub import LiveData

OTHERS = "all others"
HTTP_METHODS = ["POST", "GET", "HEAD", "OPTIONS", "PUT", "PATCH", "DELETE"]
METHODS = (
    Column("name", "Method", "code", key="name"),
    Column("open", "Access", "status", key=lambda row: (row["open"], row["name"])),
    Column("class_", "Class", key="class_"),
    Column("cost", "Cost", "number", key=lambda row: row["cost"].base, text=lambda row: _cost(row["cost"])),
    Column("rate", "Rate limit", text=lambda row: _rate(row["rate"]), extra=True),
    Column("timeout", "Timeout", "number", key="timeout", text=lambda row: f"{row['timeout']:g} s", extra=True),
    Column("asked", "Allowed", "count", key="asked"),
    Column("cached", "Cache hits", "count", key="cached", extra=True),
    Column("failures", "5xx", "count", key="failures"),
)  # fmt: skip


async def build(frame: Frame) -> None:
    policies = frame.context.policies
    kinds = list(policies.kinds())
    faults = error_line()

    def show_faults(data: LiveData) -> None:
        faults.set_text(" · ".join(filter(None, (*policies.faults, data.tables_error))))

    frame.on_update(show_faults)
    if not kinds:
        tag("p", "No pool has a policy: all requests are forwarded unchecked.")
        return
    query = ui.context.client.request.query_params
    kind = query.get("kind", "")
    if kind not in kinds:
        kind = kinds[0]
    if len(kinds) > 1:
        _choice(kinds, kind)

    def known() -> dict[str, str]:
        operator = policies.operator(kind)
        source = "shipped with nodegate" if operator is None else operator.file
        return _facts(policies.loaded(kind).policy, policies.version(kind), source)

    with card("Active policy"):
        put = facts(known())
        own = of_kind(policies.in_use(), kind).own
        if own:
            note("This policy is read from a file named in nodegate.toml. Edit that file to change it.")
    frame.on_update(lambda data: kind in policies.kinds() and put(known()))
    form = None
    if frame.may_write and not own:
        form = PolicyChange(frame, kind)
    _tables(frame, kind, form)
    _trial(frame, kind)
    # If the URL describes a refusal, propose the change that would allow that request.
    rule = query.get("rule")
    client = query.get("client", "")
    method = query.get("method")
    if form is not None and rule is not None:
        values = remedy(policies.loaded(kind).policy, rule, method=method, client=client)
        if values is not None:
            await form.propose(values)


def _choice(kinds: Iterable[str], chosen: str) -> None:
    with ui.element("nav").classes("tools").props('aria-label="Kinds of node"'):
        for kind in kinds:
            choice = link(kind, f"{ROOT}/policy?{urlencode({'kind': kind})}").classes("small")
            if kind == chosen:
                choice.props["aria-current"] = "page"


def _tables(frame: Frame, kind: str, change: PolicyChange | None) -> None:
    policies = frame.context.policies

    def act(row: Mapping[str, Any]) -> RowAction | None:
        is_kept = row["name"] == OTHERS or (row["open"] == "closed" and row["class_"] == "admin")
        if change is None or is_kept:
            return None
        word = "Close" if row["open"] == "open" else "Open"
        return RowAction(word, f"{word} {row['name']}", partial(propose, change, word, row["name"]))

    async def propose(form: PolicyChange, word: str, method: str) -> None:
        opened = remedy(policies.loaded(kind).policy, "method-denied", method=method, client="")
        if opened is not None:
            if word == "Open":
                await form.propose(opened)
            else:
                await form.propose({"methods": {method: {"deny": True}}})

    def told(row: RuleCount) -> str:
        usual = RULES.get(row.rule, (0, "a limit was reached"))[1].replace("{}", "…")
        return reasons.get(row.rule) or usual

    reasons: dict[str | None, str | None] = {}
    """The most recent message to clients, by rule."""
    rules = (
        Column("rule", "Rule", "code", key="rule"),
        Column("count", "Refused", "count", key="refused", text="refused"),
        Column("minute", "Last minute", "number", key="rate", text="rate"),
        Column("reason", "Message to the client", "reasons", text=told),
    )
    with card("Methods"):
        methods = Grid(
            frame,
            "Methods",
            "method",
            METHODS,
            key="name",
            sort=("asked", True),
            act=act if change else None,
            search_text=lambda row: f"{row['name']} {row['open']} {row['class_']}",
        )
    with card("Refused requests by rule"):
        refusals = Grid(
            frame,
            "Refusals by rule",
            "rule",
            rules,
            key="rule",
            sort=("count", True),
            empty="No requests have been refused since HAProxy started.",
        )

    def show(data: LiveData) -> None:
        if data.tables is None or kind not in policies.kinds():
            return
        methods.show(_methods(policies.loaded(kind).policy, data.tables.methods))
        reasons.clear()
        reasons.update({use.rule: use.reason for (of, _), use in data.recent.items() if of == kind})
        refusals.show(count for count in data.tables.rules if count.kind == kind and count.refused)

    frame.on_update(show)


def _facts(policy: Policy, version: str, source: str) -> dict[str, str]:
    return {
        "Version": version,
        "Source": source,
        "Unlisted methods": "allowed" if is_open(policy, UNLISTED) else "refused",
        "Maximum body size": f"{policy.body.max_bytes:,} bytes",
        "Limits per client": format_client_limits(policy),
    }


def _rate(rate: Rate) -> str:
    parts = []
    if rate.per_10s is not None:
        parts.append(f"{rate.per_10s:,} in 10 s")
    if rate.per_1m is not None:
        parts.append(f"{rate.per_1m:,} in a minute")
    return ", ".join(parts) or "no limit"


def _cost(cost: Price) -> str:
    if cost.per_item or cost.per_value or cost.per_blocks:
        return f"{cost.base}+"
    return str(cost.base)


def _access(policy: Policy, name: str) -> str:
    if name == OTHERS:
        name = UNLISTED
    return "open" if is_open(policy, name) else "closed"


def _methods(policy: Policy, counts: Iterable[MethodCount]) -> list[dict[str, Any]]:
    """Return a table row for each method of the policy, with its rules and request counts. All methods that the policy
    does not list share one row."""
    methods = {**policy.methods, OTHERS: policy.unlisted}
    rows = {
        name: {
            **dict(method),
            "name": name,
            "open": _access(policy, name),
            "asked": 0,
            "cached": 0,
            "failures": 0,
        }
        for name, method in methods.items()
    }
    own = [count for count in counts if count.kind == policy.kind]
    for count in own:
        row = rows.get(count.method, rows[OTHERS])
        row["asked"] += count.requests
        row["cached"] += count.cached
        row["failures"] += count.failures
    if all(count.method in policy.methods for count in own):
        del rows[OTHERS]
    return list(rows.values())


def _trial(frame: Frame, kind: str) -> None:
    with card("Test a request"):
        note("The active policy validates the request. It is not sent to a node, and nothing is counted.")
        with ui.element("form").classes("try").on("submit.prevent", lambda: run_test()):  # noqa: PLW0108 -- defined below
            defaults = ordinary_request(kind)
            client = ui.input("Client address", value="192.0.2.7").props("outlined dense")
            http = ui.select(HTTP_METHODS, value=defaults["method"], label="HTTP method").props(
                "outlined dense"
            )
            path = ui.input("Path", value=defaults["path"]).props("outlined dense")
            body = (
                ui.textarea("Body", value=defaults["body"]).props("outlined dense autogrow").classes("wide")
            )
            headers = ui.textarea("Headers, one per line", value=defaults["headers"]).classes("wide")
            headers.props("outlined dense autogrow")
            tag("button", "Validate").classes("main").props('type="submit"').style("justify-self: start")
        result = ui.element("div").props('role="status" aria-live="polite"')

        def run_test() -> None:
            result.clear()
            with result:
                try:
                    context = frame.context
                    found = of_kind(context.policies.in_use(), kind)
                    pools = context.snapshot().health.pools
                    heads = [pools[pool].height for pool in found.pools if pool in pools]
                    policy = found.loaded.policy
                    if found.key_required_pools:
                        policy = with_key_required(policy)
                    refresh_keys(Paths(directory=context.directory / "haproxy").api_keys)
                    document = dry_run_request(
                        policy,
                        head=max(filter(None, heads), default=None),
                        method=str(http.value),
                        path=str(path.value or "/"),
                        body=str(body.value or ""),
                        headers=str(headers.value or ""),
                        client=str(client.value or ""),
                    )
                except NodegateError as error:
                    ui.label(str(error)).classes("faults")
                    return
                _show_decision(document)


def _show_decision(document: dict[str, Any]) -> None:
    word = str(document["verdict"])
    with ui.element("div").classes("row-of").style("margin: .8rem 0"):
        status_label({"allow": "allowed", "refuse": "refused"}[word], word)
        if word == "refuse":
            ui.label(f"{document['reason']} (rule {document['rule']}, status {document['status']})")
    client = document["client"]
    facts(
        {
            "Method": ", ".join(document.get("methods", ())),
            "Class and lane": f"{document['class']}, {document['lane']}" if "class" in document else "",
            "Cost": f"{document['cost']} units" if "cost" in document else "",
            "Timeout": f"{document['timeout']:g} s" if "timeout" in document else "",
            "Outcome": str(document.get("outcome", "")),
            "Counted as": (client["counted_as"] or "") + (", exempt" if client["trusted"] else ""),
        }
    )


MAX_DIFFERENCES = 40
"""Maximum number of differences that a policy preview lists."""


class PolicyChange:
    def __init__(self, frame: Frame, kind: str) -> None:
        self._frame = frame
        self._kind = kind
        self._previewed = ""
        with card("Edit the policy") as box:
            box.props('id="change"')
            note("Write only what differs from the shipped policy. Nothing changes before you apply it.")
            self._text = ui.textarea("Policy document", value=self._active_text(), on_change=self._typed)
            self._text.props("outlined dense autogrow spellcheck=false").classes("document")
            self._result = ui.element("div").props('role="status" aria-live="polite"')
            with ui.element("div").classes("row-of").style("margin-top: .8rem"):
                button("Preview", self.preview)
                self._apply = button("Apply", self._applied, main=True)
                button("Discard changes", self.reset)
        enable(self._apply, False)

    async def propose(self, values: Mapping[str, Any]) -> None:
        try:
            self._text.set_value(with_values(str(self._text.value), values))
        except ValueError as error:
            self._show_error(f"The document has an error: {error}")
            return
        await self.preview()

    def reset(self) -> None:
        self._text.set_value(self._active_text())

    async def preview(self) -> PolicyPreview | None:
        """Show what the document would change; None where it has errors."""
        text = str(self._text.value or "")
        try:
            found = await preview(self._frame.context, self._kind, text)
        except NodegateError as error:
            self._show_error(str(error))
            return None
        self._previewed = text
        self._result.clear()
        with self._result:
            _show_preview(found)
        enable(self._apply, bool(found.differences))
        return found

    async def _applied(self) -> None:
        text = str(self._text.value or "")
        found = await self.preview()
        if found is None:
            return
        if found.exposures and not await ask_confirmation(
            self._frame,
            "Let clients control the nodes?",
            " ".join(f"{each}." for each in found.exposures[:MAX_DIFFERENCES]),
            "Open it anyway",
        ):
            return
        if found.locks_out and not await ask_confirmation(
            self._frame,
            "Lock clients out?",
            f"With this policy most clients would get errors: {found.now_refused:,} of the newest "
            f"{plural(found.requests, 'request')} are allowed now but would be refused.",
            "Apply it anyway",
        ):
            return
        await self._frame.run(actions.apply_policy, self._kind, text)

    def _active_text(self) -> str:
        document = self._frame.context.policies.operator(self._kind)
        if document is None:
            return f'kind = "{self._kind}"\n'
        return document.text

    def _typed(self) -> None:
        """Discard the preview when the text changes."""
        if self._previewed != str(self._text.value or ""):
            self._result.clear()
            enable(self._apply, False)

    def _show_error(self, text: str) -> None:
        self._result.clear()
        with self._result:
            ui.label(text).classes("faults")
        enable(self._apply, False)


def _show_preview(found: PolicyPreview) -> None:
    if not found.differences:
        tag("p", "This is the active policy: nothing would change.")
        return
    with ui.element("ul"):
        for each in found.differences[:MAX_DIFFERENCES]:
            tag("li", f"{each.place}: {each.text}")
        if len(found.differences) > MAX_DIFFERENCES:
            tag("li", f"and {len(found.differences) - MAX_DIFFERENCES:,} more")
    for finding in found.warnings:
        text = f"{finding.key}: {finding.message}"
        tag("p", f"Warning: {text}").classes("faults" if text in found.exposures else "soft")
    if not found.requests:
        note("The access log has no requests to test it against.")
        return
    tag(
        "p",
        f"Of the newest {plural(found.requests, 'request')}, {found.now_allowed:,} refused ones would be allowed, "
        f"and {found.now_refused:,} allowed ones refused.",
    ).classes("faults" if found.locks_out else "effect")
    if found.clients:
        with ui.element("ul"):
            for client in found.clients:
                parts = []
                if client.now_allowed:
                    parts.append(f"{client.now_allowed:,} more allowed")
                if client.now_refused:
                    parts.append(f"{client.now_refused:,} more refused")
                tag(
                    "li",
                    f"{client.client}: {', '.join(parts)} of {client.requests:,} ({', '.join(client.rules)})",
                )
