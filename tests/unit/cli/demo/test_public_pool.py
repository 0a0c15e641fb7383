from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.cli.demo.mailbox import MAX_MAIL_BYTES, open_mailbox
from nodegate.cli.demo.public_pool import attack_of_2018
from nodegate.errors import Unavailable
from nodegate.lab.process import LabProcess
from nodegate.monitoring.alerting.smtp import compose_mail, send
from nodegate.settings.mail import MailSettings


async def test_the_mailbox_restores_long_lines_and_leading_dots_and_drops_a_huge_mail() -> None:
    lines = [".", "http://127.0.0.1/confirm/" + "." * 200]
    async with open_mailbox() as mailbox:

        async def deliver(text: str) -> None:
            mail = compose_mail(sender="a@example.org", to="b@example.org", subject="Confirm", text=text)
            await send(mail, MailSettings(server=mailbox.address, security="none"))

        with pytest.raises(Unavailable):
            await deliver("x\n" * MAX_MAIL_BYTES)
        await deliver("\n".join(lines))
    assert [text.split() for text in mailbox.texts] == [lines]


async def test_an_attack_that_reaches_a_node_ends_the_demo() -> None:
    async with await LabProcess.start(1, "iri", arguments=("--stall", "0")) as lab:
        stage: Any = SimpleNamespace(lab=lab, gateway=lab.nodes[0])
        with pytest.raises(Unavailable, match="the attack reached iri-1"):
            await attack_of_2018(stage)
