"""One mail through a real SMTP server: STARTTLS, login, and what its refusals mean."""

from __future__ import annotations

import socket
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from aiosmtpd.smtp import AuthResult, LoginPassword

from nodegate.errors import Refused, Unavailable
from nodegate.monitoring.alerting.smtp import compose_mail, is_permanent, send
from nodegate.settings.mail import MailSettings
from support import free_port
from support.certificates import Authority
from support.daemon.portal_rig import MailServer

MAIL = compose_mail(sender="a@example.org", to="b@example.org", subject="Grüße", text="Füße\n", name="Fleet")


def plain(port: int) -> MailSettings:
    return MailSettings(server=f"127.0.0.1:{port}", security="none")


def test_headers_cannot_be_broken_out_of() -> None:
    mail = compose_mail(
        sender="a@x.org", to="b@x.org", subject="hi\r\nBcc: c@x.org", text="t", name="N\r\nX: y"
    )
    assert mail["Subject"] == "hi Bcc: c@x.org"
    assert mail["Bcc"] is None
    assert mail["X"] is None


async def test_a_mail_arrives_as_it_was_written() -> None:
    with MailServer() as server:
        await send(MAIL, plain(server.port))
    [mail] = server.mails
    assert (mail.to, mail.subject, mail.text.strip()) == ("b@example.org", "Grüße", "Füße")


async def test_a_mail_reaches_an_address_in_any_script_where_the_server_knows_such() -> None:
    mail = compose_mail(sender="a@example.org", to="jürgen@xn--bcher-kva.example", subject="s", text="t")
    with MailServer(enable_SMTPUTF8=True) as server:
        await send(mail, plain(server.port))
    assert [found.to for found in server.mails] == ["jürgen@xn--bcher-kva.example"]
    with MailServer(enable_SMTPUTF8=False) as server, pytest.raises(Refused, match="beyond ASCII"):
        await send(mail, plain(server.port))


async def test_a_mail_has_the_headers_that_receivers_require() -> None:
    with MailServer() as server:
        for _ in range(2):
            await send(
                compose_mail(sender="a@example.org", to="b@example.org", subject="s", text="t"),
                plain(server.port),
            )
    one, two = (mail.message for mail in server.mails)
    assert timedelta(0) <= datetime.now(UTC) - one["Date"].datetime < timedelta(minutes=5)
    assert one["Message-ID"].endswith("@example.org>")
    assert one["Message-ID"] != two["Message-ID"]
    assert one["Auto-Submitted"] == "auto-generated"
    assert all(
        len(one.get_all(name)) == 1
        for name in ("Date", "From", "To", "Message-ID", "Subject", "MIME-Version")
    )


@pytest.mark.parametrize(
    ("known_as", "says"),
    [
        ("gw1.example.org", "gw1.example.org"),
        ("gw1", "[127.0.0.1]"),
        ("localhost.localdomain", "[127.0.0.1]"),
    ],
)
async def test_a_machine_without_a_full_name_greets_with_its_address(
    monkeypatch: pytest.MonkeyPatch, known_as: str, says: str
) -> None:
    monkeypatch.setattr(socket, "getfqdn", lambda *_: known_as)
    with MailServer() as server:
        await send(MAIL, plain(server.port))
    assert server.mails[0].client == says


async def test_mail_is_sent_over_tls_with_a_login_whose_password_is_in_a_file(tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    context = authority.context(tmp_path, "localhost")
    seen: list[tuple[bytes, bytes]] = []

    def authenticate(*arguments: object) -> AuthResult:
        found = arguments[-1]
        assert isinstance(found, LoginPassword)
        seen.append((found.login, found.password))
        return AuthResult(success=found.password == b"secret", handled=False)

    (tmp_path / "password").write_text("secret\n")
    with MailServer(
        tls_context=context, require_starttls=True, authenticator=authenticate, auth_required=True
    ) as server:
        settings = MailSettings(
            server=f"localhost:{server.port}",
            tls_ca=tmp_path / "ca.pem",
            username="fleet",
            password_file=tmp_path / "password",
        )
        await send(MAIL, settings)
        assert seen == [(b"fleet", b"secret")]
        wrong = settings.model_copy(update={"password_file": None})
        with pytest.raises(Unavailable, match="535"):
            await send(MAIL, wrong, {"NODEGATE_MAIL_PASSWORD": "wrong"})
        untrusting = settings.model_copy(update={"tls_ca": None})
        with pytest.raises(Unavailable, match=r"(?i)certificate"):
            await send(MAIL, untrusting)
    assert len(server.mails) == 1


@pytest.mark.filterwarnings("ignore:Requiring AUTH:UserWarning")  # the server knows TLS of STARTTLS only
async def test_a_server_that_speaks_tls_from_the_first_byte_gets_login_and_mail(tmp_path: Path) -> None:
    authority = Authority()
    (tmp_path / "ca.pem").write_text(authority.pem)
    seen: list[bytes] = []

    def authenticate(*arguments: object) -> AuthResult:
        found = arguments[-1]
        assert isinstance(found, LoginPassword)
        seen.append(found.password)
        return AuthResult(success=True)

    with MailServer(
        ssl_context=authority.context(tmp_path, "localhost"),
        authenticator=authenticate,
        auth_required=True,
        auth_require_tls=False,
    ) as server:
        settings = MailSettings(
            server=f"localhost:{server.port}",
            security="tls",
            tls_ca=tmp_path / "ca.pem",
            username="fleet",
            timeout=60,
        )
        await send(MAIL, settings, {"NODEGATE_MAIL_PASSWORD": "secret"})
        assert seen == [b"secret"]
        [mail] = server.mails
        assert (mail.to, mail.text.strip()) == ("b@example.org", "Füße")
        for wrong, words in (
            ({"tls_ca": None}, r"(?i)certificate"),
            ({"server": f"127.0.0.1:{server.port}"}, r"(?i)certificate"),
        ):
            with pytest.raises(Unavailable, match=words):
                await send(MAIL, settings.model_copy(update=wrong))
    with (
        MailServer() as server,
        pytest.raises(Unavailable, match=r"127\.0\.0\.1"),
    ):  # one that speaks no TLS at all
        await send(MAIL, settings.model_copy(update={"server": f"127.0.0.1:{server.port}", "timeout": 5.0}))
    assert (seen, server.mails) == ([b"secret"], [])


@pytest.mark.parametrize(
    "answer",
    [
        "550 5.1.1 <b@x.org>: Recipient address rejected: User unknown in local recipient table",
        "550-5.1.1 The email account that you tried to reach does not exist.\n5.1.1 Please try again",
        "550 5.4.1 Recipient address rejected: Access denied. AS(201806281)",
        "550 #5.1.0 Address rejected.",
        "550 no such user here",
        "553 5.1.3 Bad destination mailbox address",
        "554 delivery error: dd This user doesn't have an account",
        "552 5.2.2 Over quota",
        "552 5.3.4 Message size exceeds fixed limit",
        "556 5.1.10 Recipient address has null MX",
    ],
)
def test_a_no_to_one_recipient_or_text_is_final(answer: str) -> None:
    assert is_permanent(int(answer[:3]), answer[4:])


@pytest.mark.parametrize(
    "answer",
    [
        "554 5.7.1 <b@x.org>: Relay access denied",
        "550 5.7.1 <b@x.org>... Relaying denied",
        "550 5.7.54 SMTP; Unable to relay recipient in non-accepted domain",
        "553 sorry, that domain isn't in my list of allowed rcpthosts (#5.7.1)",
        "550 relay not permitted",
        "550 Delivery is not allowed to this address.",
        "513 Relaying denied.",
        "530 5.7.0 Must issue a STARTTLS command first",
        "550 authentication required",
        "553 5.7.1 <a@x.org>: Sender address rejected: not owned by user fleet",
        "553 5.1.8 <a@x.org>... Domain of sender address a@x.org does not exist",
        "504 5.5.2 <gw1>: Helo command rejected: need fully-qualified hostname",
        "554 5.7.1 Service unavailable; Client host [5.1.1.7] blocked using a list",
        "550 5.7.26 This message does not have authentication information",
        "550 blocked: host 5.1.1.7 sends spam",
        "451 4.7.1 Greylisted",
        "554 5.2.252 SendAsDenied; a@x.org not allowed to send as c@x.org",
        "554 Message rejected: Email address is not verified.",
        "554 Message rejected: Sending paused for this account.",
        "550 5.1.0 <a@x.org>: Sender address rejected: User unknown in virtual mailbox table",
        "554 5.6.0 Invalid message content",
        "550 a reason that nobody has seen before",
    ],
)
def test_a_no_to_the_sender_or_the_set_up_is_not_final(answer: str) -> None:
    assert not is_permanent(int(answer[:3]), answer[4:])


async def test_a_mail_waits_when_the_server_refuses_the_set_up_at_whatever_step() -> None:
    with MailServer() as server:
        server.refuse = lambda address: f"554 5.7.1 <{address}>: Relay access denied"
        with pytest.raises(Unavailable, match="Relay access denied"):
            await send(MAIL, plain(server.port))
        server.refuse = lambda address: None
        server.refuse_text = "550 5.7.26 This mail is unauthenticated"
        with pytest.raises(Unavailable, match="unauthenticated"):
            await send(MAIL, plain(server.port))
        for reply in ("554 5.2.2 mailbox full", f"550 5.1.1 <{MailSettings().sender}> is unknown"):
            server.refuse_text = reply
            with pytest.raises(Unavailable, match=reply):
                await send(MAIL, plain(server.port))
        server.refuse_text = "552 5.3.4 Message too big"
        with pytest.raises(Refused, match="too big"):
            await send(MAIL, plain(server.port))


async def test_a_refusal_for_good_differs_from_one_for_now() -> None:
    with MailServer() as server:
        server.refuse = lambda address: "550 no such user here"
        with pytest.raises(Refused, match="550 no such user here"):
            await send(MAIL, plain(server.port))
        server.refuse = lambda address: "451 come back later"
        with pytest.raises(Unavailable, match="451"):
            await send(MAIL, plain(server.port))
    with pytest.raises(Unavailable, match=r"127\.0\.0\.1"):
        await send(MAIL, plain(free_port()))
    with pytest.raises(Unavailable, match=r"mail\.server"):
        await send(MAIL, MailSettings())


async def test_a_mail_waits_when_the_server_hangs() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        settings = plain(silent.getsockname()[1]).model_copy(update={"timeout": 0.05})
        with pytest.raises(Unavailable, match="Timed out"):
            await send(MAIL, settings)
