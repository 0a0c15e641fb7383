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

from nodegate.common.addresses import split_host_port
from nodegate.common.errors import Refused, Unavailable
from nodegate.common.settings.mail import MailSettings
from nodegate.common.systemfile.pem import client_context
from nodegate.common.systemfile.text import UnusableFile, read_text
from nodegate.monitoring.alerting.channels import on_one_line

PASSWORD = "NODEGATE_MAIL_PASSWORD"  # noqa: S105 -- the variable's name

_ENHANCED = re.compile(r"(?<![\d.])5\.(\d{1,3})\.(\d{1,3})(?!\.?\d)")
"""A permanent failure's enhanced status code (RFC 3463), anywhere in the reply."""
_SENDER_FAULTS = re.compile(
    r"relay|rcpthosts|authenti|log ?in|sender|helo|client|policy|spam|spf|dkim|dmarc|tls|block|black"
    r"|denied|not (?:allowed|permitted)"
)
"""Phrases by which servers without such codes refuse the sender or its address, rather than the recipient."""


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
    """Submit the mail. Raises Unavailable if a retry may help, possibly after somebody fixes the login, the sender or the
    server's rules; Refused if it will never be accepted (unknown recipient, or rejected content)."""
    if settings.server is None:
        raise Unavailable("mail.server is not set: no mail can be sent")
    host, port = split_host_port(settings.server)
    password = _password(settings, os.environ if environ is None else environ)
    to = str(message["To"])
    try:
        tls_context = None
        if settings.security != "none":
            tls_context = _tls(settings)
        await aiosmtplib.send(
            message,
            hostname=host,
            port=port,
            local_hostname=await asyncio.to_thread(helo_name, host, port),
            username=settings.username,
            password=password if settings.username is not None else None,
            use_tls=settings.security == "tls",
            start_tls=settings.security == "starttls",
            tls_context=tls_context,
            timeout=settings.timeout,
        )
    except aiosmtplib.SMTPRecipientsRefused as error:
        refusal = error.recipients[0]
        raise _smtp_error(settings, refusal.code, refusal.message, to, about_mail=True) from error
    except aiosmtplib.SMTPResponseException as error:
        about_mail = isinstance(error, aiosmtplib.SMTPDataError)
        raise _smtp_error(settings, error.code, error.message, to, about_mail=about_mail) from error
    except aiosmtplib.SMTPNotSupported as error:
        raise Refused(
            f"mail server {settings.server} accepts no addresses with characters beyond ASCII (SMTPUTF8)"
        ) from error
    except (aiosmtplib.SMTPException, OSError) as error:
        detail = on_one_line(str(error)) or type(error).__name__
        raise Unavailable(f"mail server {settings.server}: {detail[:300]}") from error


def helo_name(host: str, port: int) -> str:
    """This machine's name in the SMTP greeting (HELO) to `host`: its full name, or else the address that it connects
    from (RFC 5321, 4.1.4). Many servers refuse a bare host name. Blocks; raises OSError."""
    name = socket.getfqdn()
    if "." in name and not name.startswith("localhost"):
        return name
    family, kind, protocol, _, sockaddr = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind, protocol) as sock:
        sock.connect(sockaddr)  # sends nothing: it only asks the kernel for the route
        address = str(sock.getsockname()[0])
    if family == socket.AF_INET6:
        return f"[IPv6:{address}]"
    return f"[{address}]"


def is_permanent(code: int, output: str) -> bool:
    """Return True if the reply rejects this mail permanently, whatever is changed in the setup.

    A reply to a recipient is often about something else: relay access, a missing login, a rejected sender, a host on a
    blocklist. Those can be fixed, so the mail must not be dropped."""
    if code < 500:
        return False
    lowered = output.lower()
    found = _ENHANCED.search(output)
    if found is None:
        return code in {550, 551, 552, 553, 554, 556} and _SENDER_FAULTS.search(lowered) is None
    match int(found[1]), int(found[2]):
        case 1, detail:
            return detail not in {7, 8}  # those two are about the sender's address
        case (2 | 6, _) | (3, 4):  # mailbox, content, size
            return True
        case 4, 1:  # Exchange Online's reply for an unknown mailbox
            return "recipient address rejected" in lowered
    return False


def _smtp_error(
    settings: MailSettings, code: int, output: str, to: str, *, about_mail: bool
) -> Unavailable | Refused:
    """The error for a reply, with the recipient redacted: not everyone who sees the error may see the address."""
    reply = re.sub(re.escape(to), "the recipient", on_one_line(output), flags=re.IGNORECASE)
    message = f"mail server {settings.server} said {code} {reply[:300]}"
    if about_mail and is_permanent(code, output):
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
