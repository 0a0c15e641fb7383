from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psutil
import pytest
from aiohttp import web
from pydantic import SecretStr, ValidationError

from nodegate.base.net.backoff import MAX_RETRY_AFTER, retry_after
from nodegate.errors import BadDocument, Refused, Unavailable
from nodegate.model import Instant
from nodegate.monitoring.alerting.channels import channels_of
from nodegate.monitoring.alerting.channels.command import CommandChannel
from nodegate.monitoring.alerting.channels.email import EmailChannel
from nodegate.monitoring.alerting.channels.webhook import (
    SlackChannel,
    signature,
)
from nodegate.monitoring.alerting.notices import as_text, documents, for_slack, payload
from nodegate.monitoring.alerting.rules import Alert, Notice, Rule
from nodegate.monitoring.outbox import TryLater
from nodegate.monitoring.telemetry.events import Severity
from nodegate.ports.channels import Channel
from nodegate.settings.alerts import ChannelSettings
from nodegate.settings.load import load_settings
from nodegate.settings.mail import MailSettings
from nodegate.settings.sections import Settings
from support import free_port, is_running, until
from support.daemon.daemon_double import T0
from support.daemon.portal_rig import MailServer

Serve = Callable[[Callable[[web.Request], Awaitable[web.StreamResponse]]], Awaitable[str]]


def alert(node: str = "a", text: str = "a is down", **fields: Any) -> Alert:
    given = {
        "rule": "node-down",
        "subject": f"node/{node}",
        "severity": Severity.CRITICAL,
        "text": text,
        "value": 1.0,
        "since": T0,
        "seen_at": T0,
        "signal": "node-down",
    }
    return Alert(**given | fields)


def document(*alerts: Alert, ended: bool = False) -> dict[str, Any]:
    rule = Rule(name="node-down", on=("node-down",))
    notice = Notice(rule=rule, ended=alerts) if ended else Notice(rule=rule, firing=alerts)
    [found] = documents(notice, "gw1", Instant(T0))
    return found


@pytest.fixture
async def serve() -> Any:
    runners = []

    async def start(handler: Callable[[web.Request], Awaitable[web.StreamResponse]]) -> str:
        app = web.Application()
        app.router.add_route("*", "/{any:.*}", handler)
        runner = web.AppRunner(app)
        runners.append(runner)
        await runner.setup()
        port = free_port()
        await web.TCPSite(runner, "127.0.0.1", port).start()
        return f"http://127.0.0.1:{port}"

    yield start
    for runner in runners:
        await runner.cleanup()


def hook(url: str, **fields: Any) -> Channel:
    settings = Settings.model_validate(
        {"alerts": {"channels": {"one": {"kind": "webhook", "url": url, "timeout": 5.0} | fields}}}
    )
    return channels_of(settings)["one"]


def test_a_document_names_the_worst_first_and_stays_bounded() -> None:
    many = [alert(f"n{number}", since=Instant(T0 + number)) for number in range(60)]
    found = document(*many, alert("z", severity=Severity.WARNING))
    assert found["title"] == "n0, n1, n2 and 58 more down"
    assert (len(found["alerts"]), found["more"]) == (50, 11)
    assert "and 11 more" in as_text(found)


def test_the_end_of_an_alert_is_called_so() -> None:
    found = document(alert(ended_at=Instant(T0 + 60)), ended=True)
    assert found["title"] == "Over after 0.0 s: a down"
    assert "silence" not in as_text(found)


def test_a_notification_queued_before_an_upgrade_is_still_sent() -> None:
    old = document(alert())
    row = {
        name: old["alerts"][0][name] for name in ("subject", "severity", "text", "value", "since", "ended")
    }
    waiting = {name: old[name] for name in old if name != "text"} | {"alerts": [row]}
    assert "a is down (since" in as_text(waiting)
    assert for_slack(waiting)["text"] == old["title"]


def test_untrusted_text_creates_no_mentions_or_links_in_chats_but_the_page_url_is_a_link() -> None:
    page = "https://gateway.example.org/ui"
    hostile = "@channel @all see [here](http://evil.example/x) ![](HTTPS://evil.example) www.evil.example"
    notice = Notice(rule=Rule(name="node-down", on=("node-down",)), firing=(alert(text=hostile),))
    [found] = documents(notice, "gw1", Instant(T0), pages=page)
    slack = for_slack(found)
    for text in (found["text"], slack["attachments"][0]["text"]):
        assert hostile in text.replace("\u200b", "")
        assert re.findall(r"@\w+|https?://\S+|\]\(|www\.", text, re.IGNORECASE) == [f"{page}/nodes/a"]
    assert found["alerts"][0]["text"] == hostile


def test_a_nodes_words_have_no_meaning_for_slack_or_a_mail() -> None:
    hostile = document(alert(text="<!channel> \r\nSubject: x \x1b[2J"))
    slack = json.dumps(for_slack(hostile))
    assert "<!channel>" not in slack
    assert "&lt;\\u200b!channel&gt;" in slack
    assert "\x1b" not in as_text(hostile)


async def test_a_webhook_is_signed_over_time_and_body(serve: Serve, tmp_path: Path) -> None:
    seen: list[tuple[Any, bytes]] = []

    async def take(request: web.Request) -> web.Response:
        seen.append((request.headers, await request.read()))
        return web.Response(status=204)

    secret = tmp_path / "secret"
    secret.write_text("key\n")
    found = document(alert())
    await hook(await serve(take), secret_file=secret).deliver(found, "7")
    [(headers, body)] = seen
    assert body == payload(found).encode()
    assert headers["X-Nodegate-Delivery"] == "7"
    moment = int(headers["X-Nodegate-Signature"].partition(",")[0].removeprefix("t="))
    assert headers["X-Nodegate-Signature"] == signature("key", body, moment)
    # The scheme's own example, so that receivers can check theirs (openssl dgst -sha256 -hmac key).
    assert (
        signature("key", b"{}", 1)
        == "t=1,v1=1ba6b8171186efc613e8bcc0cbdab2748f24984d7c5a84faa2637afa0e40d224"
    )


@pytest.mark.parametrize("status", [302, 400, 404, 500])
async def test_anything_but_success_is_a_failure_and_redirects_are_not_followed(
    serve: Serve, status: int
) -> None:
    calls = []

    async def refuse(request: web.Request) -> web.Response:
        calls.append(request.path)
        return web.Response(status=status, headers={"Location": "/elsewhere"}, text="no\nway\x1b")

    with pytest.raises(Unavailable, match=f"127.0.0.1 responded with status {status}: no way"):
        await hook(await serve(refuse) + "/secret-path").deliver(document(alert()), "1")
    assert calls == ["/secret-path"]


@pytest.mark.parametrize("kind", ["webhook", "slack"])
async def test_a_receiver_may_say_how_long_it_wants_to_be_left_alone(serve: Serve, kind: str) -> None:
    async def busy(request: web.Request) -> web.Response:
        return web.Response(status=429, headers={"Retry-After": "30"}, text="ratelimited")

    with pytest.raises(TryLater, match="responded with status 429: ratelimited") as caught:
        await hook(await serve(busy), kind=kind).deliver(document(alert()), "1")
    assert caught.value.retry_after == 30


@pytest.mark.parametrize(
    ("header", "seconds"),
    [
        ("30", 30), ("0.5", 0.5), ("Sun, 06 Nov 1994 08:49:37 GMT", 37), ("Sun, 06 Nov 1994 08:48:00 GMT", 0),
        ("", 0), ("soon", 0), ("-5", 0), ("nan", 0), ("1e99", MAX_RETRY_AFTER),
    ],
)  # fmt: skip
def test_the_time_of_retry_after_is_a_number_or_a_date(header: str, seconds: float) -> None:
    assert retry_after(header, datetime(1994, 11, 6, 8, 49, 0, tzinfo=UTC).timestamp()) == seconds


async def test_a_receiver_that_cannot_be_reached_is_named_without_the_secret_in_its_url() -> None:
    with pytest.raises(Unavailable) as caught:
        await hook(f"http://127.0.0.1:{free_port()}/T0/secret").deliver(document(alert()), "1")
    assert "127.0.0.1 cannot be reached" in str(caught.value)
    assert "secret" not in str(caught.value)


async def test_slack_gets_its_own_form_and_the_url_comes_from_a_file(serve: Serve, tmp_path: Path) -> None:
    seen = []

    async def take(request: web.Request) -> web.Response:
        seen.append(await request.json())
        return web.Response(text="ok")

    place = tmp_path / "url"
    place.write_text(await serve(take) + "/services/T0/B0\n")
    settings = ChannelSettings(kind="slack", url_file=place)
    await SlackChannel(settings).deliver(document(alert()), "1")
    assert seen[0]["text"] == "a down"
    assert seen[0]["attachments"][0]["color"] == "danger"
    place.unlink()
    with pytest.raises(Unavailable, match="cannot be read"):
        await SlackChannel(settings).deliver(document(alert()), "1")


async def test_an_apprise_service_gets_the_title_the_text_and_the_severity(serve: Serve) -> None:
    seen = []

    async def take(request: web.Request) -> web.Response:
        seen.append(await request.json())
        return web.Response(status=500 if "token-1234567" in request.path else 200)

    url = (await serve(take)).replace("http:", "json:")
    channel = hook(url, kind="apprise")
    await channel.deliver(document(alert()), "1")
    await channel.deliver(document(alert(ended_at=Instant(T0 + 60)), ended=True), "2")
    assert [(one["title"], one["type"]) for one in seen] == [
        ("a down", "failure"),
        ("Over after 0.0 s: a down", "success"),
    ]
    assert "a is down (since" in seen[0]["message"]
    with pytest.raises(Unavailable, match="500"):
        await hook(f"{url}/token-1234567", kind="apprise").deliver(document(alert()), "3")


async def test_a_url_that_apprise_does_not_know_is_named_without_its_secret() -> None:
    with pytest.raises(Unavailable, match="knows no service with such a URL: tgrm://") as caught:
        await hook("tgrm://123456:hush/42", kind="apprise").deliver(document(alert()), "1")
    assert "hush" not in str(caught.value)


def test_without_the_library_the_fault_names_the_extra(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setitem(sys.modules, "apprise", None)
    path = tmp_path / "nodegate.toml"
    path.write_text('[alerts.channels.ops]\nkind = "apprise"\nurl = "ntfy://alerts"\n')
    with pytest.raises(BadDocument, match=r"extra `alerts`: .* install 'apprise>=") as caught:
        load_settings(path, {})
    assert caught.value.faults[0].line == 2


def command(*words: str, timeout: float = 20.0) -> CommandChannel:
    return CommandChannel(ChannelSettings(kind="command", command=words, timeout=timeout))


async def test_a_command_gets_the_document_and_none_of_our_secrets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("NODEGATE_TOKEN", "CONSUL_HTTP_TOKEN"):
        monkeypatch.setenv(name, "hunter2")
    out = tmp_path / "out"
    found = document(alert())
    await command("sh", "-c", f"cat > {out}; env >> {out}").deliver(found, "9")
    assert json.loads(out.read_text()[: len(payload(found))]) == found
    assert "NODEGATE_ALERT_RULE=node-down" in out.read_text()
    assert "hunter2" not in out.read_text()


async def test_a_command_that_does_not_read_its_stdin_succeeds() -> None:
    await command("true").deliver(document(*(alert(str(number)) for number in range(50))), "1")


async def test_a_command_that_fails_is_quoted() -> None:
    with pytest.raises(Unavailable, match="sh ended with 3: out of paper"):
        await command("sh", "-c", "echo out of paper >&2; exit 3").deliver(document(alert()), "1")
    with pytest.raises(Unavailable, match="cannot be started"):
        await command("/no/such/program").deliver(document(alert()), "1")


async def test_a_command_is_over_when_it_ends_whatever_it_leaves_in_the_background(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    program = f"sleep 600 & echo $! > {pid}; echo enough said >&2"
    await command("sh", "-c", program).deliver(document(alert()), "1")
    with pytest.raises(Unavailable, match="ended with 4: enough said"):
        await command("sh", "-c", f"kill $(cat {pid}); {program}; exit 4").deliver(document(alert()), "1")
    psutil.Process(int(pid.read_text())).kill()


async def test_hostile_words_are_data_for_a_command_and_no_program(tmp_path: Path) -> None:
    words = f"$(touch {tmp_path}/a) `touch {tmp_path}/b`; touch {tmp_path}/c\nX=1\x00 --help"
    out = tmp_path / "out"
    found = document(alert("$(touch x)", text=words))
    await command("sh", "-c", f"cat > {out}; env >> {out}").deliver(found, "1")
    assert os.listdir(tmp_path) == ["out"]
    given = payload(found)
    assert out.read_text().startswith(given)
    assert "touch" not in out.read_text()[len(given) :]


async def test_an_address_that_is_refused_for_good_costs_no_other_recipient_the_alert() -> None:
    with MailServer() as server:
        mail = MailSettings(server=f"127.0.0.1:{server.port}", security="none", sender="gate@fleet.example")
        to = ("late@fleet.example", "gone@fleet.example")
        channel = EmailChannel(ChannelSettings(kind="email", to=to), mail)
        answers = {to[0]: "451 come back later", to[1]: "550 no such user"}
        server.refuse = answers.get
        with pytest.raises(TryLater, match="451 come back later") as caught:
            await channel.deliver(document(alert()), "1")
        assert caught.value.partly_delivered
        del answers["late@fleet.example"]
        await channel.deliver(document(alert()), "1")
        assert [mail.to for mail in server.mails] == ["late@fleet.example"]
        with pytest.raises(Refused, match=r"gone@fleet\.example: .* 550 no such user"):
            await channel.deliver(document(alert()), "2")


async def test_a_command_that_hangs_is_killed_with_its_children(tmp_path: Path) -> None:
    pid = tmp_path / "pid"
    with pytest.raises(Unavailable, match="did not end within"):
        await command("sh", "-c", f"sleep 600 & echo $! > {pid}; wait", timeout=5.0).deliver(
            document(alert()), "1"
        )
    child = int(pid.read_text())
    await until(lambda: not is_running(child), what="the child has ended")


@pytest.mark.parametrize(
    "fields",
    [
        {"kind": "email"},
        {"kind": "webhook"},
        {"kind": "webhook", "url": "ftp://x"},
        {"kind": "webhook", "url": "https://x/", "url_file": "u"},
        {"kind": "webhook", "url": "https://x/", "command": ["a"]},
        {"kind": "webhook", "url": "https://x/", "secret": "a", "secret_file": "b"},
        {"kind": "slack", "url": "https://x/", "secret": "a"},
        {"kind": "command"},
        {"kind": "command", "command": [""]},
        {"kind": "email", "to": ["nobody"]},
        {"kind": "emial", "to": ["a@example.org"]},
        {"kind": "apprise", "url": "alerts"},
    ],
)
def test_a_channel_that_could_not_work_is_a_fault(fields: dict[str, Any]) -> None:
    with pytest.raises(ValidationError):
        ChannelSettings(**fields)


def test_settings_show_no_secret() -> None:
    shown = repr(
        ChannelSettings(kind="webhook", url=SecretStr("https://x.example.org/hush"), secret=SecretStr("hush"))
    )
    assert "hush" not in shown
