"""Alerts leave a real gateway: by mail, by webhook and by a command, once, also when the receiver was away."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from email import message_from_bytes, policy
from email.message import EmailMessage
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiosmtpd.controller import Controller

from support import TEST_TIMEOUT, free_port, until
from support.gateway import Gateway, ids, quick_lab

pytestmark = pytest.mark.scenario

KEY = "a key that both sides know"
PATIENT = """
[probe]
interval = 0.25
timeout = 5

[pools.main]
kind = "iri"

[alerts]
group = 0.5

[alerts.rules.node-down]
hold = 1
clear = 1
"""
"""Probes that a busy machine does not make fail: what is refused is noticed at once all the same."""


@dataclass
class Hook:
    """A receiver of webhooks. `status` is what it answers."""

    port: int
    status: int = 200
    calls: list[tuple[dict[str, str], bytes]] = field(default_factory=list)

    @property
    def documents(self) -> list[dict[str, Any]]:
        return [json.loads(body) for _, body in self.calls]

    def of(self, status: str) -> list[dict[str, Any]]:
        return [document for document in self.documents if document["status"] == status]


@asynccontextmanager
async def listening(hook: Hook) -> AsyncIterator[Hook]:
    async def take(request: web.Request) -> web.Response:
        body = await request.read()
        if hook.status == 200:
            hook.calls.append((dict(request.headers), body))
        return web.Response(status=hook.status, text="as configured")

    app = web.Application()
    app.router.add_post("/hook", take)
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", hook.port).start()
        yield hook
    finally:
        await runner.cleanup()


class Inbox:
    """A mail server that keeps what it gets."""

    def __init__(self) -> None:
        self.mails: list[EmailMessage] = []

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        mail = message_from_bytes(envelope.content, policy=policy.default)
        assert isinstance(mail, EmailMessage)
        self.mails.append(mail)
        return "250 taken"


@contextmanager
def mail_server() -> Iterator[tuple[Inbox, int]]:
    inbox = Inbox()
    port = free_port()
    controller = Controller(inbox, hostname="127.0.0.1", port=port, ready_timeout=TEST_TIMEOUT)
    controller.start()
    try:
        yield inbox, port
    finally:
        controller.stop()


def webhook(port: int, secret: Path | None = None) -> str:
    signed = f'secret_file = "{secret}"\n' if secret is not None else ""
    return f'\n[alerts.channels.hook]\nkind = "webhook"\nurl = "http://127.0.0.1:{port}/hook"\n{signed}'


async def test_a_node_going_down_and_recovering_notifies_once_each_by_mail_webhook_and_command(
    tmp_path: Path,
) -> None:
    secret = tmp_path / "secret"
    alert_log = tmp_path / "alerts"
    secret.write_text(KEY + "\n")
    script = tmp_path / "notify"
    script.write_text(f'#!/bin/sh\ncat >> "{alert_log}"\necho " $NODEGATE_ALERT_STATUS" >> "{alert_log}"\n')
    script.chmod(0o755)
    hook = Hook(free_port())
    with mail_server() as (inbox, smtp):
        toml = f'{PATIENT}{webhook(hook.port, secret)}\n[alerts.channels.ops]\nkind = "email"\nto = ["ops@example.org"]\n'
        toml += f'\n[alerts.channels.script]\nkind = "command"\ncommand = ["{script}"]\n'
        toml += f'\n[mail]\nserver = "127.0.0.1:{smtp}"\nsecurity = "none"\nsender = "gate@example.org"\n'
        async with quick_lab() as lab, listening(hook):
            await lab.start(3)
            async with Gateway(lab.nodes, toml=toml) as gateway:
                await gateway.until_serving(*ids(lab.nodes))
                sick = lab.nodes[0].id
                await lab.fault(sick, "refuse")
                await until(lambda: hook.of("firing"), what="the webhook hears of it")
                await until(lambda: inbox.mails, what="the mail comes")
                listed = await gateway.api("GET", "/api/v1/alerts")
                await lab.heal(sick)
                await until(lambda: hook.of("resolved"), what="the webhook hears of the end")
                await until(lambda: len(inbox.mails) == 2, what="the second mail comes")
                await until(
                    lambda: alert_log.exists() and "resolved" in alert_log.read_text(),
                    what="the command gets the resolution",
                )

                async def end_is_stored() -> list[object]:
                    return list((await gateway.api("GET", "/api/v1/events?kind=alert-resolved"))["events"])

                await until(end_is_stored, what="the end is an event")
                events = await gateway.api("GET", f"/api/v1/events?node={sick}")

    [firing], [ended] = hook.of("firing"), hook.of("resolved")
    assert firing["rule"] == ended["rule"] == "node-down"
    assert [row["subject"] for row in firing["alerts"]] == [f"node/{sick}"]
    assert "connection refused" in firing["alerts"][0]["text"]
    headers, body = hook.calls[0]
    moment, _, digest = headers["X-Nodegate-Signature"].removeprefix("t=").partition(",v1=")
    assert hmac.new(KEY.encode(), f"{moment}.".encode() + body, hashlib.sha256).hexdigest() == digest
    first, second = inbox.mails
    assert first["Subject"] == firing["title"] == f"{sick} down, 2 of 3 serve, clients unharmed"
    text = first.get_content()
    assert text.splitlines()[0] == first["Subject"]
    for words in (
        "connection refused",
        f"/ui/nodes/{sick}",
        f"nodegate alerts silence node-down --node {sick} --for 2h",
    ):
        assert words in text
    assert first["To"] == "ops@example.org"
    assert second["Subject"].startswith("Over after ")
    assert second["Subject"].endswith(f": {sick} down; now 3 of 3 serve, clients unharmed")
    assert alert_log.read_text().count(" firing\n") == alert_log.read_text().count(" resolved\n") == 1
    assert [row["state"] for row in listed["alerts"]] == ["firing"]
    kinds = [event["kind"] for event in events["events"]]
    assert kinds == ["node-down", "alert-firing", "node-up", "alert-resolved"]


async def test_an_undelivered_notification_survives_a_restart_and_is_delivered_once() -> None:
    hook = Hook(free_port(), status=500)
    async with quick_lab() as lab, listening(hook):
        await lab.start(3)
        async with Gateway(lab.nodes, toml=f"{PATIENT}{webhook(hook.port)}") as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            await lab.fault(lab.nodes[0].id, "refuse")

            async def failing() -> bool:
                [row] = (await gateway.api("GET", "/api/v1/alerts"))["channels"]
                return row["waiting"] == 1 and "responded with status 500: as configured" in row["error"]

            async def reported() -> bool:
                found = (await gateway.api("GET", "/api/v1/events"))["events"]
                return any(event["kind"] == "channel-failed" for event in found)

            await until(failing, what="the channel is known to fail")
            await until(reported, what="that is an event")
            await gateway.terminate()
            hook.status = 200  # before another attempt fails, which would be reported again
            await gateway.start()
            await until(lambda: hook.calls, what="the alert arrives after all")
            listed = await gateway.api("GET", "/api/v1/alerts")
            events = await gateway.api("GET", "/api/v1/events")
    assert [document["status"] for document in hook.documents] == ["firing"]
    assert [row["state"] for row in listed["alerts"] if row["rule"] == "node-down"] == ["firing"]
    kinds = [event["kind"] for event in events["events"]]
    assert kinds.count("node-down") == kinds.count("alert-firing") == kinds.count("channel-failed") == 1
    assert kinds.count("started") == 2


async def test_a_restart_repeats_no_event_and_reports_the_changes_made_meanwhile() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        started_at = time.time()
        async with Gateway(lab.nodes, toml=PATIENT) as gateway:
            names = ids(lab.nodes)
            await gateway.until_serving(*names)
            failed_at = time.time()
            await lab.fault(names[0], "refuse")
            await gateway.until_out(names[0])
            await until(lambda: has_node_events(gateway, 1), what="an event reports the first node as down")
            await gateway.terminate()
            stopped_at = time.time()
            await lab.fault(names[1], "refuse")
            await gateway.start()
            await gateway.until_out(names[1])
            await until(lambda: has_node_events(gateway, 2), what="an event reports the second node as down")
            reported = await node_events(gateway)
            assert started_at < await since(gateway, names[2]) < failed_at
            assert failed_at < await since(gateway, names[0]) < stopped_at
            followed = await gateway.cli("events", "--json", "--kind", "node-down")
    assert reported == [f"node-down node/{names[0]}", f"node-down node/{names[1]}"]
    assert [event["subject"] for event in followed.json["events"]] == [f"node/{name}" for name in names[:2]]


async def since(gateway: Gateway, node: str) -> float:
    """Since when it has its status."""
    rows = (await gateway.api("GET", "/api/v1/nodes"))["nodes"]
    return datetime.fromisoformat(next(row["since"] for row in rows if row["id"] == node)).timestamp()


async def node_events(gateway: Gateway) -> list[str]:
    events = (await gateway.api("GET", "/api/v1/events?kind=node-down&kind=node-up"))["events"]
    return [f"{event['kind']} {event['subject']}" for event in events]


async def has_node_events(gateway: Gateway, count: int) -> bool:
    return len(await node_events(gateway)) >= count


async def test_follow_prints_what_happens_and_survives_a_restart_of_the_gateway() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes, toml=PATIENT) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            url = gateway.admin
            token = (gateway.state / "token").read_text().strip()
            process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-m",
                "nodegate",
                "events",
                "--follow",
                "--json",
                "--admin",
                url,
                env={**os.environ, "NODEGATE_TOKEN": token},
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.DEVNULL,
            )
            try:
                assert process.stdout is not None
                first = await asyncio.wait_for(process.stdout.readline(), TEST_TIMEOUT)
                await gateway.restart()
                await lab.fault(lab.nodes[2].id, "refuse")
                seen = [json.loads(first)]
                async with asyncio.timeout(TEST_TIMEOUT):
                    while seen[-1]["kind"] != "node-down":
                        seen.append(json.loads(await process.stdout.readline()))
            finally:
                process.kill()
                await process.wait()
    numbers = [event["id"] for event in seen]
    assert numbers == sorted(set(numbers))
    assert {"stopped", "started", "node-down"} <= {event["kind"] for event in seen}
