"""Names the likely mistake in a URL at which no node was detected. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from urllib.parse import urlsplit

from nodegate.base.chains import JSON_RPC_DEFAULT
from nodegate.base.net.addresses import host_port, is_loopback
from nodegate.kinds import conventions_of
from nodegate.model import Failure, FailureKind, Node

PLAIN_HTTP_HINT = "does the node speak plain HTTP?"
"""The end of the failure message for a TLS handshake whose peer did not respond with TLS."""

ENGINE_PORT = 8551
_ENGINE_REFUSAL = "missing token"
"""The response of geth's engine API to a request without a JWT."""
_STATUS = re.compile(r"\bstatus ([0-9]{3})\b")


def likely_mistake(failures: Sequence[tuple[Node, Failure]]) -> str | None:
    """Explain why no node was detected at an address, given the failure for each URL and kind that was tried. Return
    None if the failures have no common cause."""
    for node, failure in failures:
        if (hint := conventions_of(node.kind).wrong_port) and failure.text.endswith(hint):
            return hint
    # Ignore "not HTTP/2" failures, which say nothing about the mistake: the gRPC probe gets one from any HTTP/1 port.
    failures = [each for each in failures if "not HTTP/2" not in each[1].text] or failures
    if responded := [
        each for each in failures if each[1].kind in {FailureKind.STATUS, FailureKind.MALFORMED}
    ]:
        return _common_status(responded)
    if len({urlsplit(node.url)[:2] for node, _ in failures}) > 1:
        # Several schemes or ports have failed, so there is no other to suggest.
        return None
    node, failure = failures[0]
    url = urlsplit(node.url)
    if any(each.text.endswith(PLAIN_HTTP_HINT) for _, each in failures):
        return f"this port does not speak TLS; try {url._replace(scheme='http').geturl()}"
    if failure.kind is FailureKind.CLOSED and url.scheme == "http":
        return f"{failure.text}; if this port speaks TLS, try {url._replace(scheme='https').geturl()}"
    # A plain HTTP server may take the TLS handshake for a request line, and wait for its end.
    if failure.kind is FailureKind.TIMEOUT and url.scheme == "https" and url.port not in {None, 443}:
        return f"{failure.text}; if this port does not speak TLS, try {url._replace(scheme='http').geturl()}"
    return None


def setup_advice(node: Node, failure: Failure) -> str:
    """The failure's message, with advice for somebody who is adding the node. Monitoring shows the message without this
    advice."""
    if failure.kind is not FailureKind.REFUSED:
        return failure.text
    text = f"{failure.text}: check that the node runs, and that this is its API port"
    if not is_loopback(urlsplit(node.url).hostname or ""):
        text += "; many nodes listen only on 127.0.0.1 by default"
    return text


def _common_status(failures: Sequence[tuple[Node, Failure]]) -> str | None:
    """Explain an error status that the probes of all kinds have received. Return None if their failures differ, because
    one of them may then be more specific."""
    refused = [(node, each.text, found[1]) for node, each in failures if (found := _STATUS.search(each.text))]
    statuses = {status for _, _, status in refused}
    if len(statuses) != 1 or any(each.kind is FailureKind.MALFORMED for _, each in failures):
        return None
    node, _, status = refused[0]
    texts = Counter(text for _, text, _ in refused)
    url = urlsplit(node.url)
    if status in {"401", "403"} and (
        url.port == ENGINE_PORT or any(_ENGINE_REFUSAL in text for text in texts)
    ):
        address = host_port(url.hostname or "", conventions_of(JSON_RPC_DEFAULT).port or 0)
        return f"this looks like the engine API, which is only for the consensus client; try the JSON-RPC port, usually http://{address}"
    if status == "401" and (node.key or node.headers):
        return "it rejects the credentials (status 401)"
    if status == "401":
        return "it needs credentials (status 401), such as http://USER:PASSWORD@HOST:PORT or a provider's key"
    return f"it responds, but not as a node ({texts.most_common(1)[0][0]}): check the port and the path"
