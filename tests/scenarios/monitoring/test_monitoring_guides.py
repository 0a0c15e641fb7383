"""The guides to alerts and to Prometheus and Grafana, followed from their own text with a real gateway."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml
from aiosmtpd.smtp import AuthResult

from support import free_port, until
from support.certificates import Authority
from support.daemon.portal_rig import MailServer
from support.gateway import Gateway, Said, ids, quick_lab
from support.manual import Page
from support.shell import Operator

pytestmark = pytest.mark.scenario

TOKEN, CHAT = "123456:TOKEN", 987654321
"""The bot and the chat in the guide."""


def alerts_guide(gateway: Gateway, **more: str) -> Page:
    """The guide for a gateway that runs as the test's user."""
    page = Page.read("guides/alerts.md")
    return page.replace({"sudo ": "", " -o nodegate": "", "/etc/nodegate": str(gateway.home), **more})


class Receiver(ThreadingHTTPServer):
    """Records the JSON that is posted to it. As an HTTPS proxy it forwards nothing, and stands in for Telegram's API."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.tls, self.url = tls, f"http://127.0.0.1:{self.server_port}"
        self.posts: list[tuple[str, Any]] = []


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_CONNECT(self) -> None:
        assert self.server.tls is not None
        self.send_response(200)
        self.end_headers()
        with self.server.tls.wrap_socket(self.connection.dup(), server_side=True) as tunnel:
            _Handler(tunnel, self.client_address, self.server)

    def do_GET(self) -> None:
        assert self.path == f"/bot{TOKEN}/getUpdates"
        message = {"from": {"id": 1}, "chat": {"id": CHAT, "type": "private"}, "text": "/start"}
        self._respond([{"update_id": 1, "message": message}])

    def do_POST(self) -> None:
        self.server.posts.append(
            (self.path, json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        )
        self._respond({})

    def _respond(self, result: object) -> None:
        body = json.dumps({"ok": True, "result": result}, separators=(",", ":")).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def receiver(tls: ssl.SSLContext | None = None) -> Iterator[Receiver]:
    with Receiver(tls) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.1})
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def telegram(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Receiver]:
    """Gets all HTTPS requests of curl and Apprise."""
    authority = Authority()
    bundle = tmp_path / "ca.pem"
    bundle.write_text(authority.pem)
    with receiver(authority.context(tmp_path, "api.telegram.org")) as server:
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("https_proxy", server.url)
        for name in ("CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE"):
            monkeypatch.setenv(name, str(bundle))
        yield server


async def test_alerts_reach_telegram_and_can_be_silenced(telegram: Receiver) -> None:
    """Step 1, the installation, is in test_install.py."""
    async with quick_lab() as lab, Gateway(await lab.start(2, kind="evm")) as gateway:
        nodes = ids(lab.nodes)
        await gateway.until_serving(*nodes)
        page = alerts_guide(gateway, **{"eu-1": nodes[0]})
        steps = page.section("Telegram")
        _reinstall, _restart, find_chat, store_url, reload, test = steps.commands()
        operator = Operator(gateway, {"no_proxy": ""})  # the fixture's proxy stands in for Telegram
        assert await operator.attempt(find_chat) == Said(0, f'"chat":{{"id":{CHAT}\n', "")
        await operator.run(store_url)
        operator.configure(*steps.blocks("toml"))
        await operator.run(reload)
        tested = await operator.attempt(test)
        assert tested.code == 0
        assert (tested.out + tested.err).strip() in steps.text
        path, message = telegram.posts[0]
        assert (path, message["chat_id"]) == (f"/bot{TOKEN}/sendMessage", CHAT)

        operator.configure(*page.section("Change or add a rule").blocks("toml"))
        await operator.run(reload)
        await lab.fault(nodes[0], "refuse")
        await until(
            lambda: any("half-out" in body["text"] for _, body in telegram.posts), what="the new rule fires"
        )

        silence, listing, unsilence = page.section("Silence alerts during maintenance").commands()
        await operator.run(silence)
        assert "new disk" in await operator.run(listing)
        await operator.run(unsilence)
        assert (await gateway.api("GET", "/api/v1/alerts"))["silences"] == []


async def test_alerts_reach_email_slack_a_webhook_and_a_command(tmp_path: Path) -> None:
    authority = Authority()
    pager = tmp_path / "page"
    (tmp_path / "ca.pem").write_text(authority.pem)
    pager.write_text(f"#!/bin/sh\ncat > '{tmp_path}/paged'\n")
    pager.chmod(0o755)

    def login(*arguments: Any) -> AuthResult:
        return AuthResult(success=tuple(arguments[-1]) == (b"gateway", b"password"), handled=False)

    smtp = MailServer(
        tls_context=authority.context(tmp_path, "localhost"), authenticator=login, auth_required=True
    )
    with smtp, receiver() as web:
        async with Gateway() as gateway:
            operator = Operator(gateway)
            page = (
                alerts_guide(gateway)
                .section("Email, Slack, webhooks and commands")
                .replace(
                    {
                        '"smtp.example.org:587"': f'"localhost:{smtp.port}"\ntls_ca = "{tmp_path}/ca.pem"',
                        "https://alerts.example.org": web.url,
                        "/usr/local/bin/page": str(pager),
                    }
                )
            )
            *_, store_url, reload, test = alerts_guide(gateway).section("Telegram").commands()
            for name, secret in {
                "mail-password": "password",
                "slack-url": f"{web.url}/slack",
                "hook-secret": "key",
            }.items():
                await operator.run(
                    store_url.replace(f"tgram://{TOKEN}/{CHAT}", secret).replace("telegram-url", name)
                )
            operator.configure(*page.blocks("toml"))
            await operator.run(reload)
            await operator.run(test)
    assert smtp.mails[0].to == "ops@example.org"
    posts = dict(web.posts)
    assert "Test of the channel chat" in posts["/slack"]["text"]
    assert posts["/hook"]["status"] == json.loads((tmp_path / "paged").read_text())["status"] == "test"


@pytest.mark.skipif(
    shutil.which("prometheus") is None, reason="prometheus is missing: apt-get install prometheus"
)
async def test_prometheus_scrapes_the_gateway_and_grafana_finds_its_dashboards(tmp_path: Path) -> None:
    """The test starts Prometheus in place of systemd. Debian has no Grafana, so only its files are checked."""
    etc = tmp_path / "etc/prometheus"
    address = f"127.0.0.1:{free_port()}"
    providers = tmp_path / "etc/grafana/provisioning/dashboards"
    for folder in (etc, providers):
        folder.mkdir(parents=True)
    async with Gateway() as gateway:
        operator = Operator(gateway)
        page = Page.read("guides/monitoring.md").replace(
            {
                "sudo ": "",
                " -o prometheus": "",
                "/etc/": f"{tmp_path}/etc/",
                "/var/lib/": f"{tmp_path}/var/lib/",
                "127.0.0.1:9780": gateway.admin,
                "127.0.0.1:9090": address,
            }
        )
        token, render, check, _restart = page.section("Configure Prometheus").commands()
        await operator.run(token, f"{render} --interval 1")
        config = etc / "prometheus.yml"
        config.write_text(config.read_text().replace("/etc/prometheus", str(etc)))
        assert "1 rule files found" in await operator.run(check)
        prometheus = await asyncio.create_subprocess_exec(
            "prometheus",
            f"--config.file={config}",
            f"--storage.tsdb.path={tmp_path / 'data'}",
            f"--web.listen-address={address}",
        )
        try:
            query, *expected = page.section("Verify").blocks("console")[0].splitlines()

            async def reports_both_jobs() -> bool:
                output = (await operator.attempt(query.removeprefix("$ "))).out
                return all(line in output for line in expected)

            await until(reports_both_jobs, every=0.5)
        finally:
            prometheus.kill()
            await prometheus.wait()

        *commands, _restart = page.section("Add the Grafana dashboards").commands()
        await operator.run(*commands)
    (provider,) = yaml.safe_load((providers / "nodegate.yml").read_text())["providers"]
    dashboards = (tmp_path / provider["options"]["path"].lstrip("/")).iterdir()
    assert {json.loads(file.read_text())["uid"] for file in dashboards} == {"nodegate", "nodegate-haproxy"}
