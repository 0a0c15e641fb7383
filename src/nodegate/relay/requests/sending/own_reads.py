"""The relay's own small, read-only requests to HAProxy, such as a query for what the guard knows about the nodes."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.haproxy.contract import referrals
from nodegate.haproxy.contract.headers import REFERRAL
from nodegate.haproxy.contract.referrals import RECORD_PATH, RecordQuery, RecordText
from nodegate.relay.http.client import Client, Reply
from nodegate.relay.http.messages import Content, Fields
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES

MAX_BODY_BYTES = 2**20
"""The size limit for responses to the relay's own small requests. It suffices for HAProxy's internal messages, and for
a block without transaction bodies."""


async def read_whole(content: Content) -> bytes:
    """Read a whole body. Raises OSError if it breaks off, or exceeds 1 MiB."""
    if (body := content.read_if_complete(MAX_BODY_BYTES)) is not None:
        return body
    parts = bytearray()
    while await content.read_into(parts, CHUNK_BYTES):
        if len(parts) > MAX_BODY_BYTES:
            raise ConnectionAbortedError("the body is too large")
    return bytes(parts)


async def exchange(
    client: Client, method: str, target: str, fields: Fields, body: bytes
) -> tuple[Reply, bytes]:
    """Send a request, and return the reply with its whole body. Raises OSError.

    It reuses an idle connection if there is one. If that is reset, the request is sent again on a new connection."""
    try:
        reply = await client.request(method, target, fields, body, reuse=True)
    except ConnectionResetError:
        reply = await client.request(method, target, fields, body, reuse=False)
    with reply:
        return reply, await read_whole(reply.content)


async def read_record(reads: Client, query: RecordQuery) -> RecordText:
    """Ask HAProxy for state that the guard keeps, such as a lane's nodes and a client's floor. Raises OSError.

    `reads` is the HTTP client for HAProxy's socket for the relay's own queries."""
    fields = [("host", "reads"), (REFERRAL, "1")]
    reply, body = await exchange(reads, "POST", RECORD_PATH, fields, referrals.encode(query))
    if reply.status != HTTPStatus.OK:
        raise ConnectionRefusedError(f"HAProxy has no lane {query.backend}")
    return referrals.decode(body, RecordText)
