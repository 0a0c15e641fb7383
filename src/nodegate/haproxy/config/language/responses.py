"""Builds the responses that HAProxy sends by itself, without a node."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.haproxy.config.language.syntax import Words, words

JSON = "application/json"
TEXT = "text/plain"

UNCACHED = {"Cache-Control": "no-store"}


def return_action(status: int, headers: Mapping[str, object], content_type: str = "", *body: str) -> Words:
    """Build the action `return` of a rule. `body` is `string` or `lf-string`, followed by the text."""
    content = ("content-type", content_type) if content_type else ()
    return words("return", "status", status, *content, *header_words(headers), *body)


def header_words(headers: Mapping[str, object]) -> Words:
    """Build the arguments that add these headers to the response of `return` or `deny`."""
    return words(*(word for name, value in headers.items() for word in ("hdr", name, value)))
