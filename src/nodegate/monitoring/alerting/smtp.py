"""Sends one mail through an SMTP server, and distinguishes temporary failures from permanent ones."""

from __future__ import annotations

import asyncio
import os
import re
import socket
import ssl
from collections.abc import Mapping
from datetime import UTC, datetime
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formataddr, make_msgid

import aiosmtplib

from nodegate.base.files.pem import client_context
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.net.addresses import is_ipv6, split_host_port
from nodegate.base.net.dialing import connect, resolve
from nodegate.errors import Refused, Unavailable
from nodegate.monitoring.alerting.channels import on_one_line
from nodegate.settings.mail import MailSettings

PASSWORD = "NODEGATE_MAIL_PASSWORD"  # noqa: S105 -- the variable's name

_ENHANCED = re.compile(r"(?<![\d.])5\.(\d{1,3})\.(\d{1,3})(?!\.?\d)")
"""A permanent failure's enhanced status code (RFC 3463), anywhere in the reply."""
_ADDRESS = re.compile(r"\S+@\S+|https?://\S+")
_BAD_RECIPIENT_CODES = frozenset({(1, 1), (1, 2), (1, 3), (1, 4), (1, 6), (1, 10)})
_MAILBOX_CODES = frozenset({(2, 1), (2, 2)})
_SIZE_CODES = frozenset({(2, 3), (3, 4)})
_VAGUE_CODES = frozenset({(0, 0), (1, 0), (2, 0), (5, 0)})
_ABOUT_SENDER = re.compile(r"sender|sending|send ?as|submission|mail from|from address|not verified")
_ABOUT_SETUP = re.compile(
    r"relay|rcpthosts|authenti|log ?in|helo|client|policy|spam|spf|dkim|dmarc|tls|block|black"
    r"|denied|not (?:allowed|permitted)"
)
_ABOUT_RECIPIENT = re.compile(
    r"(?:no such|unknown|invalid|bad|unroute?able) (?:user|recipient|mailbox|address|local)"
    r"|(?:user|recipient|mailbox|address) (?:is |was )?(?:unknown|not found|unavailable|rejected|full|does ?n)"
    r"|no mailbox"
)


def compose_mail(
    *, sender: str, to: str, subject: str, text: str, name: str = "", headers: Mapping[str, str] | None = None
) -> EmailMessage:
    """Compose a plain text mail, dated now. Line breaks in headers become spaces, to prevent header injection."""
    message = EmailMessage(policy=SMTP)
    message["Date"] = datetime.now(UTC)
    message["Message-ID"] = make_msgid(domain=sender.rpartition("@")[2])
    if name:
        message["From"] = formataddr((on_one_line(name), sender))
    else:
        message["From"] = sender
    message["To"] = to
    message["Subject"] = on_one_line(subject)
    message["Auto-Submitted"] = "auto-generated"  # suppresses "out of office" replies
    for key, value in (headers or {}).items():
        message[key] = on_one_line(value)
    message.set_content(text)
    return message


async def send(
    message: EmailMessage, settings: MailSettings, environ: Mapping[str, str] | None = None
) -> None:
    """Submit the mail. Raises Unavailable if a retry may help, possibly after somebody fixes the login, the sender or
    the server's rules; Refused if it will never be accepted (unknown recipient, or too large)."""
    if settings.server is None:
        raise Unavailable("mail.server is not set: no mail can be sent")
    host, port = split_host_port(settings.server)
    password = _password(settings, os.environ if environ is None else environ)
    to = str(message["To"])
    try:
        tls_context = None
        if settings.security != "none":
            tls_context = _tls(settings)
        async with asyncio.timeout(settings.timeout):
            connection = await connect(await resolve(host), port)
        with connection:
            await aiosmtplib.send(
                message,
                hostname=host,
                local_hostname=await asyncio.to_thread(helo_name, connection.getsockname()[0]),
                sock=connection.dup(),  # the transport closes its socket later, once TLS has ended
                username=settings.username,
                password=password if settings.username is not None else None,
                use_tls=settings.security == "tls",
                start_tls=settings.security == "starttls",
                tls_context=tls_context,
                timeout=settings.timeout,
            )
    except aiosmtplib.SMTPRecipientsRefused as error:
        refusal = error.recipients[0]
        is_final = is_permanent(refusal.code, refusal.message)
        raise _smtp_error(settings, refusal.code, refusal.message, to, is_final=is_final) from error
    except aiosmtplib.SMTPResponseException as error:
        after_data = isinstance(error, aiosmtplib.SMTPDataError)
        is_final = after_data and is_permanent(error.code, error.message, after_data=True)
        raise _smtp_error(settings, error.code, error.message, to, is_final=is_final) from error
    except aiosmtplib.SMTPNotSupported as error:
        # Retry if only the sender's address is non-ASCII, because the operator can change it. A non-ASCII recipient is
        # a permanent failure.
        failure = Unavailable if to.isascii() else Refused
        raise failure(
            f"mail server {settings.server} accepts no addresses with characters beyond ASCII (SMTPUTF8)"
        ) from error
    except (aiosmtplib.SMTPException, OSError, UnicodeError) as error:
        detail = on_one_line(str(error)) or type(error).__name__
        raise Unavailable(f"mail server {settings.server}: {detail[:300]}") from error


def helo_name(address: str) -> str:
    """This machine's name in the SMTP greeting (HELO): its full name, or else the `address` that it connects from
    (RFC 5321, 4.1.4). Many servers refuse a bare host name. Blocks."""
    name = socket.getfqdn()
    if "." in name and not name.startswith("localhost"):
        return name
    if is_ipv6(address):
        return f"[IPv6:{address}]"
    return f"[{address}]"


def is_permanent(code: int, output: str, *, after_data: bool = False) -> bool:
    """True if the SMTP reply permanently rejects the mail's recipient or size, so that no change of settings can help.

    Any other reply may be about relay access, a login, the sender or its account. Those can be fixed, so the mail must
    not be dropped. Set `after_data` if the reply is to the DATA command, when the server has already accepted the
    recipient.
    """
    words = _ADDRESS.sub("", output.lower())
    if code < 500 or _ABOUT_SENDER.search(words):
        return False
    found = _ENHANCED.search(output)
    status = (int(found[1]), int(found[2])) if found else (0, 0)
    if status in _BAD_RECIPIENT_CODES | _SIZE_CODES:
        return True
    if status in _MAILBOX_CODES:
        # A mailbox error in reply to DATA may concern the sender's mailbox, which can be fixed.
        return not after_data
    if status == (4, 1):  # Exchange Online's reply for an unknown mailbox
        return "recipient address rejected" in words
    return status in _VAGUE_CODES and not _ABOUT_SETUP.search(words) and bool(_ABOUT_RECIPIENT.search(words))


def _smtp_error(
    settings: MailSettings, code: int, output: str, to: str, *, is_final: bool
) -> Unavailable | Refused:
    """The error for a reply, with the recipient redacted: not everyone who sees the error may see the address."""
    reply = re.sub(re.escape(to), "the recipient", on_one_line(output), flags=re.IGNORECASE)
    message = f"mail server {settings.server} said {code} {reply[:300]}"
    if is_final and settings.sender.lower() not in reply.lower():
        return Refused(message)
    return Unavailable(message)


def _password(settings: MailSettings, environ: Mapping[str, str]) -> str | None:
    if settings.password_file is None:
        return environ.get(PASSWORD)
    try:
        return read_text(settings.password_file).rstrip("\n")
    except UnusableFile as error:
        raise Unavailable(f"mail.password_file {settings.password_file}: {error}") from error


def _tls(settings: MailSettings) -> ssl.SSLContext:
    try:
        return client_context(settings.tls_ca)
    except UnusableFile as error:
        raise Unavailable(f"mail.tls_ca {settings.tls_ca}: {error}") from error
