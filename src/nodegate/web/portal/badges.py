"""Status badges (`/badge/{node}.svg`) for owners' sites, for nodes whose status is public."""

from __future__ import annotations

import hashlib
from xml.sax.saxutils import escape

from starlette.requests import Request
from starlette.responses import Response

from nodegate.model import Intent, Node, Snapshot
from nodegate.views.nodes import status_of
from nodegate.web.portal import queries
from nodegate.web.portal.parts import PortalParts

MAX_AGE_SECONDS = 60
"""Seconds for which browsers and proxies may cache a badge."""


async def show_badge(parts: PortalParts, request: Request) -> Response:
    """Serve the badge. An unknown or non-public node gets a grey one with status 404, which browsers still show."""
    name: str = request.path_params["node"]
    snapshot = parts.context.snapshot()
    node = await _public_node(parts, name, snapshot)
    if node is None:
        status = "unknown"
    else:
        status = _status(node, snapshot)
    body = badge(parts.context.settings.portal.title if node is None else name, status).encode()
    tag = f'"{hashlib.sha256(body).hexdigest()[:16]}"'
    headers = {
        "Cache-Control": f"public, max-age={MAX_AGE_SECONDS}",
        "ETag": tag,
        "Cross-Origin-Resource-Policy": "cross-origin",
        "Content-Security-Policy": "default-src 'none'",
    }
    if request.headers.get("if-none-match") == tag:
        return Response(status_code=304, headers=headers)
    return Response(body, 200 if node else 404, headers, media_type="image/svg+xml")


async def _public_node(parts: PortalParts, name: str, snapshot: Snapshot) -> Node | None:
    badges = parts.context.settings.portal.badges
    node = next((node for node in snapshot.nodes if node.id == name), None)
    if node is None or badges == "off":
        return None
    if badges == "registered" and not await parts.store.transact(lambda db: queries.of_node(db, name)):
        return None
    return node


def _status(node: Node, snapshot: Snapshot) -> str:
    if node.intent is not Intent.SERVE:
        return "paused"
    return status_of(snapshot, node.id).value


# Backgrounds on which white text has a contrast of at least 4.5.
_COLOURS = {
    "up": "#1a7f37",
    "degraded": "#9a6700",
    "down": "#b42318",
    "paused": "#57606a",
    "unknown": "#57606a",
}
_CHAR_WIDTH_PX = 7
"""Generous width of one 11 px character: fonts differ, and text cannot be measured here."""
MAX_LABEL_CHARS = 40


def badge(label: str, status: str) -> str:
    """An SVG with label and status; an unknown status is grey. It has no script, style or link."""
    name = label if len(label) <= MAX_LABEL_CHARS else f"{label[: MAX_LABEL_CHARS - 1]}…"
    left = _CHAR_WIDTH_PX * len(name) + 14
    right = _CHAR_WIDTH_PX * len(status) + 14
    colour = _COLOURS.get(status, _COLOURS["unknown"])
    title = escape(f"{name}: {status}", {'"': "&quot;"})
    text = 'font-family="Verdana,DejaVu Sans,sans-serif" font-size="11" fill="#fff" text-anchor="middle"'
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{left + right}" height="20" role="img" aria-label="{title}">'
        f"<title>{title}</title>"
        f'<rect width="{left + right}" height="20" rx="3" fill="#24292f"/>'
        f'<path d="M{left} 0h{right - 3}a3 3 0 0 1 3 3v14a3 3 0 0 1-3 3h-{right - 3}z" fill="{colour}"/>'
        f'<g {text}><text x="{left / 2}" y="14">{escape(name)}</text>'
        f'<text x="{left + right / 2}" y="14">{escape(status)}</text></g></svg>'
    )
