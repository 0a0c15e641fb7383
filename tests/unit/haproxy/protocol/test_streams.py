from __future__ import annotations

import pytest

from nodegate.haproxy.protocol.streams import move_request, parse_streams


def shown(
    stream: str,
    server: str,
    flags: str,
    answer: str,
    tries: int = 0,
    frontend: str = "clients",
    state: str = "EST",
    listener: str = "?",
    backend: str = "pool_main",
    address: str = "127.0.0.1:36804",
    mux: str = "H1",
) -> str:
    """One stream as HAProxy 2.8 shows it, without the lines that nobody reads."""
    return f"""{stream}: [22/Dec/2026:03:19:37.545040] id=2 proto=tcpv4 source=127.0.0.1:55450
  flags=0x84a, conn_retries={tries}, conn_exp=<NEVER> conn_et=0x000 srv_conn=0x1de2b730, pend_pos=(nil) waiting=0 epoch=0
  frontend={frontend} (id=2 mode=http), listener={listener} (id=1) addr=127.0.0.1:47183
  backend={backend} (id=3 mode=http) addr={address}
  server={server} (id=1) addr=127.0.0.1:32867
  txn=0x1df00af0 flags={flags} meth=3 status=-1 req.st=MSG_DONE rsp.st={answer} req.f=0x10d rsp.f=0x00
  scf=0x2a127490 flags=0x00000402 state=EST endp=CONN,0x2a123360,0x05004001 sub=1 rex=<NEVER> wex=<NEVER>
      co0=0x2a1231c0 ctrl=tcpv4 xprt=RAW mux=H1 data=STRM target=LISTENER:0x2a0f6f30
      flags=0x80000300 fd=21 fd.state=121 updt=0 fd.tmask=0x1
  scb=0x2a127650 flags=0x00001811 state={state} endp=CONN,0x2a127ca0,0x00000001 sub=2 rex=<NEVER> wex=<NEVER>
      co1=0x2a127800 ctrl=tcpv4 xprt=RAW mux={mux} data=STRM target=SERVER:0x1de2b730
      flags=0x00000300 fd=22 fd.state=10121 updt=0 fd.tmask=0x1
"""


@pytest.mark.parametrize(
    ("stream", "long_lived", "movable"),
    [
        (shown("0x1", "a", "0x80000", "MSG_RPBEFORE"), False, True),
        (shown("0x1", "a", "0x0", "MSG_RPBEFORE"), False, False),
        (shown("0x1", "a", "0x0", "MSG_RPBEFORE", frontend="calls"), False, True),
        (shown("0x1", "a", "0x100000", "MSG_RPBEFORE", frontend="calls"), False, False),
        (shown("0x1", "a", "0x80000", "MSG_RPBEFORE", state="CON"), False, False),
        (shown("0x1", "a", "0x100000", "MSG_RPBEFORE"), False, False),
        (shown("0x1", "a", "0x80000", "MSG_DATA"), False, False),
        (shown("0x1", "a", "0x8000", "MSG_TUNNEL"), True, False),
        (shown("0x1", "a", "0x100000", "MSG_DATA", frontend="grpc"), False, False),
        (shown("0x1", "a", "0x100000", "MSG_DATA", frontend="grpc", listener="stream"), True, False),
    ],
)
def test_a_request_can_be_moved_if_it_is_idempotent_and_has_no_response_yet(
    stream: str, *, long_lived: bool, movable: bool
) -> None:
    (found,) = parse_streams(stream, {("pool_main", "a")})
    assert (found.id, found.server, found.long_lived, found.movable) == ("0x1", "a", long_lived, movable)


@pytest.mark.parametrize(
    ("details", "on_2", "on_3"),
    [
        ({}, "shutdown session 0x1", None),
        ({"tries": 1}, None, None),
        ({"backend": "pool_main:heavy", "tries": 1}, *["nodegate disconnect 22 36804"] * 2),
        ({"backend": "pool_main:heavy", "address": "::1:4000"}, *["nodegate disconnect 22 4000"] * 2),
        ({"backend": "pool_main:heavy", "address": "unix"}, *["nodegate disconnect 22 0"] * 2),
        ({"backend": "pool_main:heavy", "mux": "H2"}, "shutdown session 0x1", None),
    ],
)
def test_a_move_spares_the_client_and_the_other_requests_of_a_connection(details, on_2, on_3) -> None:
    reply = shown("0x1", "a", "0x80000", "MSG_RPBEFORE", **details)
    (stream,) = parse_streams(reply, {(details.get("backend", "pool_main"), "a")})
    assert [move_request(stream, version) for version in ("2.8.25", "3.0.11")] == [on_2, on_3]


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
