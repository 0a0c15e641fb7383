"""Opens pages of the dashboard of a gateway to which much has happened, and prints what stands on them as JSON, by role and path.
A program of its own, because NiceGUI is one per process; it gets an empty directory and the paths."""

from __future__ import annotations

import asyncio
import json
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parents[3]))

from nicegui import Client

from nodegate.base.text.formats import iso
from nodegate.haproxy.runtime.cache import CacheStats
from nodegate.haproxy.runtime.tables import ClientCount, MethodCount, RuleCount
from nodegate.model import (
    Change,
    ChangeKind,
    Instant,
    Intent,
    Plan,
    PoolView,
    ServerTraffic,
    Status,
    Withheld,
)
from nodegate.model.access import Role
from nodegate.model.call_stats import Rescues, RetryReason
from nodegate.model.suspensions import Lie, Suspension
from nodegate.monitoring.telemetry.events import Event, Kind, Severity, event
from nodegate.views.cluster import GatewayRow, GatewaysDocument
from nodegate.views.events import AlertRow, AlertsDocument, SilenceRow
from nodegate.views.models import OpenCounts
from nodegate.views.registrations import MailsView, RegistrationRow, RegistrationsDocument
from nodegate.web.dashboard import files, site
from nodegate.web.dashboard.mount import Dashboard
from nodegate.web.dashboard.sessions import INTERNAL_PROOF
from support import until
from support.daemon.daemon_double import T0, DaemonDouble, NoEvents, a_verdict, an_iri
from support.daemon.planning import a_server
from support.dataplane.access_lines import raw, refused

MANY = 120
LATER = iso(Instant(T0 + 3600))


class Events(NoEvents):
    """One alert fires, one is silenced, one has the same cause as another, one does not fire yet, one is informational."""

    async def document(self) -> AlertsDocument:
        def alert(rule: str, subject: str, severity: str, **fields: Any) -> AlertRow:
            given = {
                "state": "firing",
                "text": f"{subject} is ill",
                "value": 1,
                "since": iso(T0),
                "fired_at": None,
            }
            return AlertRow.model_validate(
                {**given, "rule": rule, "subject": subject, "severity": severity, "told_at": None}
                | {"silenced_until": None, "muted": False, "advice": "Mend it."}
                | fields
            )

        alerts = (
            alert("node-lag", "node/good", "warning", silenced_until=LATER),
            alert("node-down", "node/bad", "critical"),
            alert("node-errors", "node/bad", "warning", muted=True),
            alert("pool-out", "pool/main", "critical", state="pending"),
            alert("ban", "client/198.51.100.2", "info"),
        )
        silences = [
            SilenceRow(id=number, rule="node-lag", subject="*", until=LATER, reason="known", gateway=gateway)
            for number, gateway in enumerate(("", "east"))
        ]
        return AlertsDocument(alerts=alerts, silences=tuple(silences), channels=(), rules=())


class Portal:
    """One node waits for approval, one serves, one has left."""

    async def listed(self, state: str | None = None) -> RegistrationsDocument:
        rows = [
            RegistrationRow(
                id=state,
                state=state,
                email=f"{state}@example.org",
                url=f"http://{state}.example.org",
                address="192.0.2.1",
                kind="iri",
                pool="main",
                node=None,
                reason="",
                created_at=iso(T0),
                confirmed_at=None,
                ended_at=ended,
                proven_seconds=7200,
                weight=None,
                paused=False,
            )
            for state, ended in (("waiting", None), ("active", None), ("left", iso(T0)))
        ]
        mails = MailsView(
            waiting=0, oldest_seconds=None, error="", given_up=("confirm to x@example.org: no",)
        )
        return RegistrationsDocument(registrations=tuple(rows), mails=mails)


def a_gateway(name: str, **fields: Any) -> GatewayRow:
    given = {
        "this": False,
        "alive": True,
        "why": "",
        "since": iso(T0),
        "address": "192.0.2.1",
        "port": 80,
        "admin": "",
    }
    others = {"peers": None, "version": "1", "started_at": None, "policies": {}, "differs": (), "fault": None}
    return GatewayRow.model_validate({"name": name} | given | others | fields)


def a_client(client: str, refusals: int, **fields: Any) -> ClientCount:
    given = {"key": None, "requests": 1, "rate": 2, "concurrent": 0, "cost_10s": 3, "cost_1m": 9}
    return ClientCount(**{"kind": "iri", "client": client, "refusals_1m": refusals} | given | fields)


async def a_daemon(directory: Path) -> DaemonDouble:
    daemon = DaemonDouble(directory=directory, registrations=Portal())
    daemon.alerting = Events()
    daemon.traffic = {"good": ServerTraffic(requests=12_345, errors=6)}
    daemon.add(an_iri("good"), a_verdict("good", height=1_234_567), a_server("good"))
    bad = a_verdict("bad", Status.DOWN, reasons=("refused",), height=1_200_000)
    daemon.add(an_iri("bad", url="http://192.0.2.2:14265"), bad)
    drained = an_iri("drained", url="http://192.0.2.4:14265", intent=Intent.DRAIN, address="192.0.2.4")
    daemon.add(drained, a_verdict("drained"))
    for number in range(MANY):
        daemon.add(an_iri(f"n{number:03}", url=f"http://192.0.2.3:{number + 1}"))
    daemon.answers.by_pool = {"main": CacheStats(hits=2, coalesced=1, misses=1, entries=1, bytes=100)}
    change = Change(kind=ChangeKind.RELOAD, why="nothing was running")
    daemon.plan = Plan(
        changes=(change,), withheld=(Withheld(change=change, rule="panic", why="2 of 3 are out"),)
    )
    daemon.facts = {"storage_faults": tuple(f"disk {number} is full" for number in range(3))}
    daemon.facts["rescues"] = Rescues(by_pool={"main": {RetryReason.FAILED: 1, RetryReason.BEHIND: 1200}})
    daemon.refresh()
    empty_pools = {f"p{number}": PoolView(pool=f"p{number}") for number in range(8)}
    daemon.snapshot = replace(daemon.snapshot, health=replace(daemon.snapshot.health, pools=empty_pools))
    texts = {"request": "getTrytes", "difference": "", "response": "<b>false", "witness_response": "correct"}
    lie = Lie(owner="192.0.2.4", node="drained", witnesses=("good",), **texts)
    daemon.snapshot = replace(daemon.snapshot, suspensions={lie.owner: Suspension(at=T0, lie=lie)})
    daemon.gateways = GatewaysDocument(
        me="east",
        gateways=(
            a_gateway("west", alive=False, why="no heartbeat", differs=("iri",)),
            a_gateway("east", this=True, address=""),
        ),
        faults=("west is gone",),
    )
    clients = (
        a_client("198.51.100.1", 0),
        a_client("198.51.100.2", 5),
        a_client("key:wallet", 1, key="wallet"),
    )
    methods = tuple(
        MethodCount(
            kind="iri", method=method, requests=1000, rate=1, errors=0, failures=2, bytes_out=9, cached=3
        )
        for method in ("getTips", "odd", "odder")
    )
    rules = (
        RuleCount(kind="iri", rule="method-denied", refused=4000, rate=5),
        RuleCount(kind="iri", rule="budget", refused=0, rate=0),
    )
    daemon.firewall.counts = replace(daemon.firewall.counts, clients=clients, methods=methods, rules=rules)
    await daemon.firewall.ban("198.51.100.2", 600)
    daemon.subscriptions.clients = {("main", "198.51.100.1"): OpenCounts(websockets=2)}
    return daemon


def happened() -> list[Event]:
    return [
        event(T0, Kind.NODE_DOWN, "node/bad", "bad is down"),
        event(
            T0,
            Kind.ALERT_FIRING,
            "node/bad",
            "alert node-down: bad is down",
            severity=Severity.CRITICAL,
            rule="node-down",
        ),
        event(T0, Kind.STARTED, "gateway", "nodegate was started"),
    ]


def shown(page: Client) -> dict[str, Any]:
    """The texts and tables of a page, without what is hidden."""

    def is_shown(one: Any) -> bool:
        return one.visible and (one.parent_slot is None or is_shown(one.parent_slot.parent))

    elements = [one for one in page.elements.values() if is_shown(one)]
    tables = [one.props for one in elements if "rows" in one.props]
    return {
        "texts": [
            text for one in elements if (text := getattr(one, "text", None) or one.props.get("innerHTML"))
        ],
        "links": {
            one.text: one.props["href"] for one in elements if "href" in one.props and hasattr(one, "text")
        },
        "disabled": [one.props.get("aria-label") for one in elements if "disabled" in one.props],
        "rows": {table["label"]: table["rows"] for table in tables},
        "charts": {
            one.props["label"]: one.props["options"] | {"legend": one.props["legend"]}
            for one in elements
            if "legend" in one.props
        },
        "buttons": [table["label"] for table in tables if '"act"' in json.dumps(table["columns"])],
    }


async def main(directory: Path, paths: list[str]) -> None:
    daemon = await a_daemon(directory)
    log = [
        raw(0, id="first", node="good", method="getNodeInfo", client="198.51.100.1"),
        refused(
            1,
            id="told",
            rule="method-denied",
            reason="no such method",
            method="addNeighbors",
            client="198.51.100.2",
        ),
    ]
    (directory / "access.log").write_bytes(b"\n".join([*log, b""]))
    context = daemon.context()
    context.history.add_events(happened())
    for second in range(0, 120, 30):
        context.history.add_point("height/main", 1_234_567 + second, Instant(T0 + second - 120))
        context.history.add_snapshot(daemon.snapshot, Instant(T0 + second - 120))
    site.PRELOADED_PAGES = ()
    files.PRELOAD = "unused"  # these pages stand for a viewer's, which get updates
    dashboard = Dashboard(context)
    app = await dashboard.load()
    hub = dashboard._hub
    found = {}
    for role in Role.OPERATOR, Role.VIEWER:
        session = hub.sessions.begin(role, INTERNAL_PROOF, hub.now())
        for path in paths:
            known = set(Client.instances)
            await files.preload(app, [f"/ui{path}"], session)
            (page,) = set(Client.instances) - known
            # NiceGUI answers before a page is whole if that has a timer.
            await until(lambda page=page: page in hub._pages, what=f"{path} has its first data")
            found[f"{role.value} {path}"] = shown(Client.instances[page])
    print(json.dumps(found, default=str))
    await dashboard.close()


asyncio.run(main(Path(sys.argv[1]), sys.argv[2:]))
