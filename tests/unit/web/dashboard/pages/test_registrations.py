from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.views.registrations import MailsView
from nodegate.web.dashboard.pages.registrations import _mails


@pytest.mark.parametrize(
    ("waiting", "oldest", "words"),
    [
        (0, None, "e-mail cannot be sent: refused"),
        (3, 600.0, "e-mail cannot be sent: refused; 3 queued, the oldest for 10 min"),
    ],
)
def test_a_mail_server_that_refuses_is_named_with_what_waits_for_it(
    waiting: int, oldest: float | None, words: str
) -> None:
    assert _mails(MailsView(waiting=waiting, oldest_seconds=oldest, error="refused", given_up=())) == words
