"""External probe: tests another host's ports and sends it requests."""

from __future__ import annotations

import base64
import http.client
import json
import socket
import ssl
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

CONNECT_TIMEOUT = 2.0
"""Seconds without a reply before a port counts as filtered."""
RESPONSE_TIMEOUT = 5.0
MAX_RESPONSE_BYTES = 1_000_000


def main(params: Mapping[str, Any]) -> None:
    print(json.dumps(probe_target(params)))


def probe_target(params: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"ports": {port: state}, "answers": [[status, base64 body] or an error message, …]}`."""
    target = params["target"]
    ports = params.get("ports", ())
    with ThreadPoolExecutor(max_workers=8) as pool:
        states = dict(zip(map(str, ports), pool.map(lambda port: _state(target, port), ports)))  # noqa: B905  # Python 3.9
    responses = [send_request(target, params["port"], request) for request in params.get("questions", ())]
    return {"ports": states, "answers": responses}


def _state(target: str, port: int) -> str:
    """`open`, `refused` (the host replied) or `filtered` (no reply)."""
    try:
        socket.create_connection((target, port), timeout=CONNECT_TIMEOUT).close()
    except ConnectionRefusedError:
        return "refused"
    except OSError:
        return "filtered"
    return "open"


def send_request(
    target: str, port: int, request: Mapping[str, Any], timeout: float = RESPONSE_TIMEOUT
) -> Any:
    """Return status and body, or an error message. Tries plain HTTP, then TLS without certificate verification."""
    unverified = ssl.create_default_context()
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    first_error = ""
    for connection in (
        http.client.HTTPConnection(target, port, timeout=timeout),
        http.client.HTTPSConnection(target, port, timeout=timeout, context=unverified),
    ):
        try:
            body = request["body"].encode()
            headers = request["headers"]
            connection.request(request["method"], request.get("path") or "/", body, headers)
            response = connection.getresponse()
            return [response.status, base64.b64encode(response.read(MAX_RESPONSE_BYTES)).decode()]
        except socket.timeout:  # noqa: UP041  # its name in Python 3.9
            return f"no response within {timeout:g} s"
        except (OSError, http.client.HTTPException) as error:
            first_error = first_error or f"{type(error).__name__}: {error}"
        finally:
            connection.close()
    return first_error
