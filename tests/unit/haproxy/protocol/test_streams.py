from __future__ import annotations

import pytest

from nodegate.haproxy.protocol.streams import parse_streams


def shown(
    stream: str,
    server: str,
    flags: str,
    answer: str,
    tries: int = 0,
    frontend: str = "clients",
    state: str = "EST",
    listener: str = "?",
) -> str:
    """One stream as HAProxy 2.8 shows it, without the lines that nobody reads."""
    return f"""{stream}: [22/Dec/2026:03:19:37.545040] id=2 proto=tcpv4 source=127.0.0.1:55450
  flags=0x84a, conn_retries={tries}, conn_exp=<NEVER> conn_et=0x000 srv_conn=0x1de2b730, pend_pos=(nil) waiting=0 epoch=0
  frontend={frontend} (id=2 mode=http), listener={listener} (id=1) addr=127.0.0.1:47183
  backend=pool_main (id=3 mode=http) addr=127.0.0.1:36804
  server={server} (id=1) addr=127.0.0.1:32867
  txn=0x1df00af0 flags={flags} meth=3 status=-1 req.st=MSG_DONE rsp.st={answer} req.f=0x10d rsp.f=0x00
  scf=0x2a127490 flags=0x00000402 state=EST endp=CONN,0x2a123360,0x05004001 sub=1 rex=<NEVER> wex=<NEVER>
  scb=0x2a127650 flags=0x00001811 state={state} endp=CONN,0x2a127ca0,0x00000001 sub=2 rex=<NEVER> wex=<NEVER>
"""


@pytest.mark.parametrize(
    ("stream", "long_lived", "movable"),
    [
        (shown("0x1", "a", "0x80000", "MSG_RPBEFORE"), False, True),
        (shown("0x1", "a", "0x80000", "MSG_RPBEFORE", tries=1), False, False),
        (shown("0x1", "a", "0x80000", "MSG_RPBEFORE", state="CON"), False, False),
        (shown("0x1", "a", "0x100000", "MSG_RPBEFORE"), False, False),
        (shown("0x1", "a", "0x80000", "MSG_DATA"), False, False),
        (shown("0x1", "a", "0x8000", "MSG_TUNNEL"), True, False),
        (shown("0x1", "a", "0x100000", "MSG_DATA", frontend="grpc"), False, False),
        (shown("0x1", "a", "0x100000", "MSG_DATA", frontend="grpc", listener="stream"), True, False),
    ],
)
def test_a_request_can_be_moved_once_if_it_is_idempotent_and_has_no_response_yet(
    stream: str, *, long_lived: bool, movable: bool
) -> None:
    (found,) = parse_streams(stream, {("pool_main", "a")})
    assert (found.id, found.server, found.long_lived, found.movable) == ("0x1", "a", long_lived, movable)


def test_the_relays_websockets_are_marked_as_internal() -> None:
    reply = "".join(shown("0x1", "a", "0x8000", "MSG_TUNNEL", frontend=name) for name in ("clients", "reads"))
    assert [stream.internal for stream in parse_streams(reply, {("pool_main", "a")})] == [False, True]


def test_only_streams_of_the_named_servers_are_read() -> None:
    reply = (
        shown("0x1", "a", "0x0", "MSG_DATA")
        + "0x2: proto=unix_stream\n"
        + shown("0x3", "b", "0x0", "MSG_DATA")
    )
    assert [stream.id for stream in parse_streams(reply, {("pool_main", "b")})] == ["0x3"]


@pytest.mark.parametrize("unread", [" conn_retries=0,", " flags=0x80000 "])
def test_a_stream_that_cannot_be_understood_is_left_alone(unread: str) -> None:
    stream = shown("0x1", "a", "0x80000", "MSG_RPBEFORE")
    assert len(parse_streams(stream, {("pool_main", "a")})) == 1
    assert parse_streams(stream.replace(unread, " "), {("pool_main", "a")}) == ()
