"""The schema of a policy's error table, which says what the errors of its nodes mean. The guard matches responses
against it (`haproxy/guard/failover/error_table.zig`). Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Annotated, Any

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    StrictInt,
    ValidationInfo,
    field_validator,
    model_validator,
)

from nodegate.model.node_errors import ErrorClass
from nodegate.settings.checks import Section

PLACEHOLDERS = ("{number}", "{limit}", "{blocks}", "{first}", "{last}")

MAX_PATTERN_BYTES = 200
"""Maximum size of one error pattern in bytes. An entry with all its patterns must fit into one command on HAProxy's
runtime socket."""

MIN_FLOATING_CHARS = 3
"""Minimum number of letters and digits in an error pattern such as `*timeout*`, which matches anywhere in a node's
error message. A shorter pattern would match unrelated errors."""

_PLACEHOLDER = re.compile(r"\{[A-Za-z_]+\}")


def _check_pattern(pattern: str) -> None:
    if not pattern.isprintable() or len(pattern.encode()) > MAX_PATTERN_BYTES:
        raise ValueError(f"a pattern is one line of at most {MAX_PATTERN_BYTES} bytes")
    placeholders = _PLACEHOLDER.findall(pattern)
    for name in placeholders:
        if name not in PLACEHOLDERS:
            raise ValueError(f"{name} is not a placeholder; there are {', '.join(PLACEHOLDERS)}")
    if ("{first}" in placeholders) != ("{last}" in placeholders):
        raise ValueError("{first} and {last} go together")
    text = _PLACEHOLDER.sub("", pattern)
    is_floating = text.startswith("*") and text.endswith("*")
    min_chars = MIN_FLOATING_CHARS if is_floating else 1
    if sum(char.isalnum() for char in text) < min_chars:
        raise ValueError(
            f"{pattern!r} has too little text to tell errors apart: quote the message, with * for parts that vary"
        )


def _checked_patterns(patterns: tuple[str, ...]) -> tuple[str, ...]:
    for pattern in patterns:
        _check_pattern(pattern)
    return patterns


def _as_list(value: Any) -> Any:
    return value if isinstance(value, list | tuple) else [value]


Patterns = Annotated[tuple[str, ...], BeforeValidator(_as_list), AfterValidator(_checked_patterns)]
Code = Annotated[StrictInt, Field(ge=-(2**53), le=2**53)]


class ErrorSample(Section):
    """An example of an error, as a node has returned it, which tests one entry of the error table. The policy is
    refused if the table classifies the example differently than that entry says."""

    code: Code | None = None
    """JSON-RPC error code that the node has returned, such as `-32000`."""
    message: str = Field("", max_length=2000)
    """Error message exactly as the node has returned it."""
    data: str | None = Field(None, max_length=2000)
    """Details that the node has returned in the JSON-RPC error's field `data`, if any."""
    status: int = Field(200, ge=200, le=599)
    """The HTTP status of the response."""

    @property
    def response(self) -> bytes:
        error = self.model_dump(exclude={"status"}, exclude_none=True)
        return json.dumps({"jsonrpc": "2.0", "id": 1, "error": error}).encode()


class ErrorRule(Section):
    """One entry of the [error table](reference/node-errors.md), which says what a node's JSON-RPC errors mean. An error
    matches if it meets all of the conditions `code`, `status`, `message` and `data` that are given. Your entries are
    added to the shipped ones, and take precedence."""

    class_: ErrorClass = Field(alias="class")
    """[Meaning](reference/node-errors.md#classes) of the error."""
    code: Annotated[tuple[Code, ...], BeforeValidator(_as_list)] = Field((), max_length=16)
    """JSON-RPC error code that an error must have to match this entry, or a list of alternatives."""
    status: int | None = Field(None, ge=400, le=599)
    """HTTP status that the node's response must have to match this entry."""
    message: Patterns = Field((), max_length=16)
    """[Pattern](reference/node-errors.md#patterns) for the whole message, or a list of alternatives."""
    data: Patterns = Field((), max_length=16)
    """Pattern for the error's `data`, or a list of alternatives, written like `message`."""
    quotes_client: bool = False
    """Set it if the error may quote text that the client controls, like a revert reason. Such entries are checked
    before all others, so that a client cannot make the error look like a node's failure. Only for the class
    `client`."""
    catch_all: bool = False
    """Makes the entry a fallback that is checked after all others. Errors that match only a fallback are still reported
    to the operator as missing from the error table."""
    sample: ErrorSample | None = None
    source: str = Field("", max_length=300)
    """Where the entry's sample error comes from."""

    @field_validator("quotes_client")
    @classmethod
    def _quotes_are_client_errors(cls, quotes_client: bool, info: ValidationInfo) -> bool:
        if quotes_client and info.data.get("class_", ErrorClass.CLIENT) is not ErrorClass.CLIENT:
            raise ValueError('an error that quotes the client must have class = "client"')
        return quotes_client

    @model_validator(mode="after")
    def _has_a_condition(self) -> ErrorRule:
        if not (self.code or self.status or self.message or self.data):
            raise ValueError("matches every error: give a code, status, message or data")
        return self

    def __str__(self) -> str:
        """Describe the entry's conditions and error class, for messages to the operator."""
        conditions = {"code": self.code, "message": self.message, "data": self.data}
        parts = [f"{key} {' or '.join(map(repr, values))}" for key, values in conditions.items() if values]
        if self.status:
            parts.append(f"status {self.status}")
        return f"{', '.join(parts)} is {self.class_}"


def in_matching_order(rules: Sequence[ErrorRule]) -> list[tuple[int, ErrorRule]]:
    """Return the error table's entries with their indexes, in the order in which the guard checks them."""
    return sorted(enumerate(rules), key=lambda each: (not each[1].quotes_client, each[1].catch_all))
