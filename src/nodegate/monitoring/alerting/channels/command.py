"""The command channel: runs an operator's program for each notification."""

from __future__ import annotations

from nodegate.base.process import programs
from nodegate.errors import Unavailable
from nodegate.monitoring.alerting.channels import on_one_line
from nodegate.monitoring.alerting.notices import payload
from nodegate.ports.channels import Channel, Document

MAX_QUOTED_BYTES = 300
"""Bytes of the end of a program's standard error that messages quote."""


class CommandChannel(Channel):
    """A program that receives the document on standard input and must exit with 0."""

    needs = ("command",)

    async def deliver(self, document: Document, number: str) -> None:
        """Run the operator's program with `document` as JSON on its standard input. Raises Unavailable if the program
        cannot start, times out, or exits with a non-zero status."""
        command = self.settings.command
        timeout = self.settings.timeout
        variables = {"STATUS": document["status"], "RULE": document["rule"], "SEVERITY": document["severity"]}
        known = {f"NODEGATE_ALERT_{key}": str(value) for key, value in variables.items()}
        environ = {**self.environ(), **known, "NODEGATE_ALERT_DELIVERY": number}
        ended = await programs.run(
            command, environ=environ, stdin=payload(document).encode(), timeout=timeout
        )
        if ended.code is None:
            raise Unavailable(f"{command[0]} did not end within {timeout:g} s and was killed")
        if ended.code != 0:
            tail = on_one_line(ended.errors[-MAX_QUOTED_BYTES:].decode("utf-8", "replace"))
            raise Unavailable(f"{command[0]} ended with {ended.code}: {tail or 'no error message'}")
