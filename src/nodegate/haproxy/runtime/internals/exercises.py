"""For each of HAProxy's internals, the requests that show whether it works in a build."""

from __future__ import annotations

import os
import socket
import ssl
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from importlib import resources

from nodegate.base.net.self_signed import self_signed_pem
from nodegate.errors import Malformed, Refused
from nodegate.haproxy.config import internals
from nodegate.haproxy.config.firewall.program import BEFORE_LUA, library_name
from nodegate.haproxy.protocol import client_sockets, streams
from nodegate.haproxy.protocol.streams import Connection
from nodegate.haproxy.runtime.internals.scratch import FOLDER, Failed, Scratch, expect

LATE_CLOSE_SECONDS = 0.1
"""Seconds after a request by which HAProxy must treat a client's close as an abort, not as a half-close
(`half_close.zig`)."""

_RESPONSE = b"HTTP/1.1 200 OK\r\nConnection: close\r\nX-Mark: response\r\nContent-Length: 4\r\n\r\ndone"
_UPGRADE = "Connection: upgrade\r\nUpgrade: trial\r\n"
_HTTP2_GET = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"  # SETTINGS
    b"\x00\x00\x06\x01\x05\x00\x00\x00\x01"  # HEADERS, which end stream 1
    b"\x82\x86\x84\x41\x01a"  # GET http://a/
)

_REQUEST_VALUES = {
    "method": "PATCH",
    "pathq": "/converters?query",
    "src": "7f000001",
    "req.body": "part+",
    "req.body_size": "9",
    "sc1_conn_cur": "1",
    "sc1_gpc0_rate": "1",
    "sc2_gpc0_rate": "2",
    "sc1_get_gpt0": "7",
}
_RESPONSE_VALUES = {
    "status": "200",
    "res.body": "done",
    "be_name": "nodes",
    "srv_id": "5",
    "srv_name": "node",
    "txn.mark": "variable",
}
"""The value that the guard's native converters must read for each sample fetch or variable."""


def _described(names: Collection[str]) -> str:
    return "|".join(f"%[str({name}),nodegate_describe]" for name in names)


_PROCESS = (
    *BEFORE_LUA,
    internals.process_line(FOLDER),
    ("lua-load", f"{FOLDER}/trial.lua", f"{FOLDER}/{library_name()}"),
)

_CONFIG = f"""\
    nbthread 1
    maxconn 32
    stats socket "$RUNTIME" level admin
    expose-experimental-directives
defaults
    mode http
    timeout connect 1m
    timeout client 1m
    timeout server 1m
    option abortonclose
backend counters
    stick-table type integer size 8 store conn_cur,gpc0,gpc0_rate(1h),gpt0
frontend clients
    bind "$PLAIN"
    http-request return status 200 content-type text/plain lf-string "<%[internal.htx.has_eom] \
%[internal.htx.free] %[internal.htx.data] %[internal.htx_blk.size(first)]>" if {{ path /buffers }}
    http-request track-sc1 int(1) table counters if {{ path /converters }}
    http-request track-sc2 int(2) table counters if {{ path /converters }}
    http-request sc-inc-gpc0(1)
    http-request sc-inc-gpc0(2)
    http-request sc-inc-gpc0(2)
    http-request sc-set-gpt0(1) 7
    http-request set-var(txn.mark) str(variable)
    http-request set-var-fmt(txn.seen) {_described(_REQUEST_VALUES)} if {{ path /converters }}
    http-request set-var(txn.headers) str(req.hdrs),nodegate_describe,hex if {{ path /converters }}
    http-response set-header x-seen %[var(txn.seen)]|{_described(_RESPONSE_VALUES)} if {{ var(txn.seen) -m found }}
    http-response set-header x-headers %[var(txn.headers)]%[str(res.hdrs),nodegate_describe,hex] if {{ var(txn.seen) -m found }}
    http-response set-header x-time %[int(1001),nodegate_time]
    bind "$TLS" ssl crt certificate.pem alpn http/1.1
    http-request wait-for-body time 1m if {{ path /truncated }}
    http-request wait-for-body time 1m if {{ path /upload }}
    http-request normalize-uri path-merge-slashes
    http-request normalize-uri path-strip-dot
    http-request normalize-uri path-strip-dotdot full
    http-request return status 200 content-type text/plain lf-string "<%[path]>" if {{ path_beg /normal }}
    use_backend added if {{ path /added }}
    use_backend single if {{ path_beg /single }}
    default_backend nodes
backend added
    balance roundrobin
backend single
    http-response lua.trial_hold if {{ res.hdr(x-hold) -m found }}
    server node "$NODE" maxconn 1
backend nodes
    retries 1
    retry-on empty-response
    http-request disable-l7-retry if METH_POST
    server node "$NODE" id 5
"""


def files() -> dict[str, str]:
    """Return the text of the temporary HAProxy's files, by name. It also needs the guard's library and programs."""
    return {
        "haproxy.cfg": "\n".join(["global", *map(" ".join, _PROCESS), _CONFIG]),
        "trial.lua": (resources.files(__package__) / "trial.lua").read_text(encoding="utf-8"),
        "certificate.pem": self_signed_pem(os.urandom(32), "trial").decode(),
    }


def run(haproxy: Scratch) -> None:
    """Test each private interface, and then check that HAProxy still serves. Raises Failed."""
    for name, exercise in EXERCISES.items():
        try:
            exercise(haproxy)
        except (Failed, Malformed, Refused) as error:
            raise Failed(f"`{name}`: {error}") from error
    _serve(haproxy, haproxy.connect(_get("/")))


def _get(path: str, headers: str = "") -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n".encode()


def _post(path: str, body: str = "", *, size: int = 0, verb: str = "POST") -> bytes:
    """Format a request that announces a body of `size` bytes, of which `body` may be only the start."""
    return f"{verb} {path} HTTP/1.1\r\nHost: a\r\nX-Mark: request\r\nContent-Length: {size}\r\n\r\n{body}".encode()


def _serve(haproxy: Scratch, client: socket.socket, node: socket.socket | None = None) -> bytes:
    """Have the node respond to a client's request, and return what the client gets."""
    (node or haproxy.accept()).sendall(_RESPONSE)
    return haproxy.read(client, until=b"\r\n\r\ndone")


def _local_response(haproxy: Scratch, request: bytes) -> str:
    """Send a request to which HAProxy itself responds, and return the response's text between `<` and `>`."""
    return haproxy.read(haproxy.connect(request), until=b">").decode().partition("<")[2].rstrip(">")


def _lua_api(haproxy: Scratch) -> None:
    expect(not haproxy.ask("trial disconnect -1 0").strip(), "the guard's functions to be callable")


def _buffers(haproxy: Scratch) -> None:
    part, whole = (_local_response(haproxy, _post("/buffers", "x" * size, size=900)) for size in (100, 900))
    expect(all(map(str.isdigit, f"{part} {whole}".split(" "))), "four numbers about a buffer")
    (was_complete, had_free, had_data, _), (is_complete, free, data, first) = (
        map(int, each.split()) for each in (part, whole)
    )
    expect((was_complete, is_complete) == (0, 1), "only a complete request to have its end")
    expect(data - had_data == had_free - free == 800, "the body's bytes to be counted")
    expect(0 < first < data - 900, "the request line to come first")


def _slots(haproxy: Scratch) -> None:
    held = haproxy.connect(_get("/single"))
    node = haproxy.accept()
    queued = haproxy.connect(_get("/single"))
    haproxy.settle()
    node.sendall(_RESPONSE.replace(b"X-Mark", b"X-Hold"))
    _serve(haproxy, queued)
    haproxy.ask("trial release")
    haproxy.read(held, until=b"done")
    # This request checks the server's count of used connection slots. It would not reach the node if a slot had been
    # freed twice, or not at all.
    _serve(haproxy, haproxy.connect(_get("/single")))


def _converters(haproxy: Scratch) -> None:
    client = haproxy.connect(_post("/converters?query", "part", size=9, verb="PATCH"))
    node = haproxy.accept()
    client.sendall(b" more")
    haproxy.settle()
    response = _serve(haproxy, client, node).decode(errors="replace")
    values = "|".join((*_REQUEST_VALUES.values(), *_RESPONSE_VALUES.values()))
    expect(f"x-seen: {values}\r\n" in response, f"the values {values} in {response!r}")
    for mark in (b"x-mark: request", b"x-mark: response"):
        expect(mark.hex().upper() in response, "the headers of request and response")
    expect("x-time: 1970-01-01T00:00:01.001Z" in response, "a converter to take a number")


def _half_close(haproxy: Scratch) -> None:
    for client in (haproxy.connect(), haproxy.connect_with_tls()):
        _send_and_close(client, _get("/"))
        node = haproxy.accept()
        haproxy.settle()
        _serve(haproxy, client, node)
        haproxy.read(client)
    # HAProxy must not wait for the rest of a truncated request, nor keep the node's connection for a client that has
    # left.
    truncated = haproxy.connect()
    _send_and_close(truncated, _post("/truncated", size=9))
    haproxy.read(truncated)
    leaving = haproxy.connect(_get("/"))
    node = haproxy.accept()
    time.sleep(LATE_CLOSE_SECONDS)
    leaving.close()
    haproxy.read(node)


def _send_and_close(client: socket.socket, request: bytes) -> None:
    """Send a request and close the sending side. One packet carries both, however busy the machine is."""
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    client.sendall(request)
    if isinstance(client, ssl.SSLSocket):
        client.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            client.unwrap()
    # Call the base class's method: that of `SSLSocket` would also discard the TLS session.
    socket.socket.shutdown(client, socket.SHUT_WR)


def _ack_timeout(haproxy: Scratch) -> None:
    address = "{}:{}".format(*haproxy.addresses["node"])
    reply = haproxy.ask(f"add server added/node {address} tcp-ut 1500ms; enable server added/node")
    expect("registered" in reply, f"a new server, not {reply.strip()!r}")
    _serve(haproxy, haproxy.connect(_get("/added")))


def _streams(haproxy: Scratch) -> None:
    reader = haproxy.connect(_get("/"))
    read_port = haproxy.accept().getpeername()[1]
    writer = haproxy.connect(_post("/"))
    write = haproxy.accept()
    tunnel = haproxy.connect(_get("/", _UPGRADE))
    upgrade = haproxy.accept()
    upgrade.sendall(f"HTTP/1.1 101 Switching Protocols\r\n{_UPGRADE}\r\n".encode())
    haproxy.read(tunnel, until=b"\r\n\r\n")
    uploader = haproxy.connect(_post("/upload", size=9))
    haproxy.settle()

    listing = haproxy.ask(streams.SHOW_STREAMS)
    found = streams.parse_streams(listing, {("nodes", "node")})
    kinds = sorted((each.movable, each.long_lived, each.retries) for each in found)
    expect(kinds == [(False, False, 0), (False, True, 0), (True, False, 0)], "a write, a tunnel and a read")
    (connection,) = (each.connection for each in found if each.movable)
    expect(connection and connection.local_port == read_port, "the read's connection")
    _disconnect(haproxy, connection)
    _serve(haproxy, reader)
    _serve(haproxy, writer, write)

    unfinished = streams.UnfinishedStreams(range(2**32))
    unfinished.read(listing.encode())
    expect(len(unfinished.found) == 1, "one unfinished upload")
    expect(unfinished.descriptors.keys() == unfinished.found.keys(), "the upload's descriptor")
    for name in (*unfinished.found.values(), *(each.id for each in found if each.long_lived)):
        haproxy.ask(streams.shut_down(name))
    haproxy.read(uploader)
    haproxy.read(tunnel)


def _descriptors(haproxy: Scratch) -> None:
    idle = haproxy.connect(_HTTP2_GET)
    haproxy.accept().sendall(_RESPONSE)
    haproxy.read(idle, until=b"done")
    busy = haproxy.connect(_HTTP2_GET)
    node = haproxy.accept()
    haproxy.settle()
    listing = haproxy.ask(client_sockets.SHOW_DESCRIPTORS)
    found = client_sockets.parse_idle_descriptors(listing)
    expect(len(found) == 1, "one idle HTTP/2 connection")
    expect(set(found) < set(client_sockets.parse_all_descriptors(listing)), "the other connections too")
    single = haproxy.ask(client_sockets.show_descriptor(found[0].descriptor))
    expect(client_sockets.parse_all_descriptors(single) == found, "one connection by its descriptor")
    _disconnect(haproxy, found[0])
    haproxy.read(idle)
    node.sendall(_RESPONSE)
    haproxy.read(busy, until=b"done")


def _disconnect(haproxy: Scratch, connection: Connection | None) -> None:
    if connection is not None:
        haproxy.ask(f"trial disconnect {connection.descriptor} {connection.local_port}")


def _normalize_uri(haproxy: Scratch) -> None:
    expect(_local_response(haproxy, _get("/normal//a/./b/../c")) == "/normal/a/c", "a normalised path")


EXERCISES: Mapping[str, Callable[[Scratch], None]] = {
    "lua-api": _lua_api,
    "buffers": _buffers,
    "slots": _slots,
    "converters": _converters,
    "half-close": _half_close,
    "ack-timeout": _ack_timeout,
    "streams": _streams,
    "descriptors": _descriptors,
    "normalize-uri": _normalize_uri,
}
"""By the name of the interface that each one tests."""
