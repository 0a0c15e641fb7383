"""The relay's own small requests to HAProxy that change nothing, such as a query for the record of the nodes."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.haproxy.contract import referrals
from nodegate.haproxy.contract.headers import REFERRAL
from nodegate.haproxy.contract.referrals import RECORD_PATH, RecordQuery, RecordText
from nodegate.relay.http.client import Client, Reply
from nodegate.relay.http.messages import Content, Fields
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES

MAX_BODY_BYTES = 2**20
"""Of a referral, a record or a block without its transactions' bodies."""


async def read_whole(content: Content) -> bytes:
    """Raises OSError, also if the body is too large."""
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
    """The reply and its body. A request that has met a closing connection is sent again. Raises OSError."""
    try:
        reply = await client.request(method, target, fields, body, reuse=True)
    except ConnectionResetError:
        reply = await client.request(method, target, fields, body, reuse=False)
    with reply:
        return reply, await read_whole(reply.content)


async def read_record(reads: Client, query: RecordQuery) -> RecordText:
    """`reads` is the client for that frontend. Raises OSError."""
    fields = [("host", "reads"), (REFERRAL, "1")]
    reply, body = await exchange(reads, "POST", RECORD_PATH, fields, referrals.encode(query))
    if reply.status != HTTPStatus.OK:
        raise ConnectionRefusedError(f"HAProxy has no lane {query.backend}")
    return referrals.decode(body, RecordText)
