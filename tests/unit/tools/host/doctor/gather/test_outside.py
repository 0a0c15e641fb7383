"""What a stranger meets at ports that are open, closed, silent, or for TLS alone."""

from __future__ import annotations

import base64
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from nodegate.tools.host.doctor.gather.outside import probe_target, send_request
from support import free_port

QUESTION = {"method": "POST", "path": "/api?x=1", "headers": {"X-Asked": "yes"}, "body": "ping"}


class Echo(BaseHTTPRequestHandler):
    """Answers with what it was asked."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        told = f"{self.path} {self.headers['X-Asked']} {body}".encode()
        self.send_response(418)
        self.send_header("Content-Length", str(len(told)))
        self.end_headers()
        self.wfile.write(told)

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


@pytest.fixture
def port() -> Iterator[int]:
    server = HTTPServer(("127.0.0.1", 0), Echo)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield server.server_port
    server.shutdown()
    thread.join()
    server.server_close()


def test_ports_are_told_apart_and_an_answer_is_given_as_it_came(port: int) -> None:
    closed = free_port()
    found = probe_target(
        {"target": "127.0.0.1", "ports": [port, closed], "port": port, "questions": [QUESTION]}
    )
    assert found["ports"] == {str(port): "open", str(closed): "refused"}
    ((status, body),) = found["answers"]
    assert (status, base64.b64decode(body)) == (418, b"/api?x=1 yes ping")
    assert probe_target({"target": "127.0.0.1"}) == {"ports": {}, "answers": []}


def test_who_says_nothing_is_waited_for_once_and_the_first_trouble_is_told() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        said = send_request("127.0.0.1", silent.getsockname()[1], QUESTION, timeout=0.2)
    assert said == "no response within 0.2 s"
    assert send_request("127.0.0.1", free_port(), QUESTION).startswith("ConnectionRefusedError: ")
