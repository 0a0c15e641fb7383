"""Patterns for the `Origin` header of browsers, where `*` is any text. Pure."""

from __future__ import annotations

import re
from contextlib import suppress

from nodegate.base.net.addresses import DEFAULT_PORTS, ascii_host

_TYPED = re.compile(r"(?:([A-Za-z0-9+.*-]+)://|(?=\*[^/]))([^/?#@]+?)(:[0-9*]+)?(?:/\*?)?")
_WELL_FORMED = re.compile(r"null|file://\*?|(?:[a-z0-9+.*-]+://|\*/?/?|https?:?\*)[\w.:*\[\]-]*", re.ASCII)
_NEVER_SENT = re.compile(r"wss?://.*|https?://|http://.*:80|(?!http://).*:443")


def normal_origin(text: object) -> object:
    """Convert an origin as people type it to the form that browsers send. Anything without one clear meaning is
    returned unchanged: to drop a path or to guess a scheme would allow more than was written."""
    if not isinstance(text, str) or not (found := _TYPED.fullmatch(text)):
        return text
    scheme, host, port = found.groups("")
    scheme = scheme.lower()
    if re.fullmatch(r"(https?)?\*?", scheme):  # the host of an app or extension keeps its case
        with suppress(ValueError):
            host = ".".join(map(ascii_host, host.lower().split(".")))
    # Without its port, a host that ends in `*` would match every port.
    if port == f":{DEFAULT_PORTS.get(scheme)}" and not host.endswith("*"):
        port = ""
    return f"{scheme}://{host}{port}" if scheme else host + port


def can_match(origin: str) -> bool:
    """Whether a browser could send an origin that matches this normalised pattern."""
    return bool(_WELL_FORMED.fullmatch(origin)) and not _NEVER_SENT.fullmatch(origin)
