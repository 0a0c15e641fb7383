"""What an outside client sees at ports that are open, closed, silent, or TLS only."""

from __future__ import annotations

import base64
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from nodegate.host.doctor.gather.outside import probe_target, send_request
from support import free_port

QUESTION = {"method": "POST", "path": "/api?x=1", "headers": {"X-Asked": "yes"}, "body": "ping"}


class Echo(BaseHTTPRequestHandler):
    """Answers with what it was asked."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        echo = f"{self.path} {self.headers['X-Asked']} {body}".encode()
        self.send_response(418)
        self.send_header("Content-Length", str(len(echo)))
        self.end_headers()
        self.wfile.write(echo)

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


@pytest.fixture
def port() -> Iterator[int]:
    server = HTTPServer(("127.0.0.1", 0), Echo)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield server.server_port
    server.shutdown()
    thread.join()
    server.server_close()


def test_open_and_refused_ports_are_distinguished_and_a_response_is_returned_unchanged(port: int) -> None:
    closed = free_port()
    found = probe_target(
        {"target": "127.0.0.1", "ports": [port, closed], "port": port, "questions": [QUESTION]}
    )
    assert found["ports"] == {str(port): "open", str(closed): "refused"}
    ((status, body),) = found["answers"]
    assert (status, base64.b64decode(body)) == (418, b"/api?x=1 yes ping")
    assert probe_target({"target": "127.0.0.1"}) == {"ports": {}, "answers": []}


def test_a_silent_port_reports_its_timeout_and_a_closed_one_its_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        said = send_request("127.0.0.1", silent.getsockname()[1], QUESTION, timeout=0.2)
    assert said == "no response within 0.2 s"
    assert send_request("127.0.0.1", free_port(), QUESTION).startswith("ConnectionRefusedError: ")
