"""The HTTP client with which commands call the daemon's admin API and parse its responses."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from typing import Any, TypeVar
from urllib.parse import quote, urlencode, urlsplit

from pydantic import BaseModel, ValidationError

from nodegate.base.net.http_client import CannotConnect, RequestFailed, Response, blocking, fetch
from nodegate.cli.shared.audit import user_name
from nodegate.cli.shared.connection import ADMIN_PORT, Target
from nodegate.daemon.state import SERVICE_STATE
from nodegate.errors import (
    BadDocument,
    Conflict,
    Fault,
    Malformed,
    NodegateError,
    NotFound,
    Refused,
    Unavailable,
    Unsafe,
)
from nodegate.model.actor import USER_HEADER
from nodegate.views.cluster import WARNING_HEADER
from nodegate.views.models import NodeDetail, NodesDocument, StatusDocument

M = TypeVar("M", bound=BaseModel)

TIMEOUT = 15.0
"""Seconds per request; listing 10,000 nodes takes well under one."""
ERRORS = {error.code: error for error in (Unavailable, Refused, NotFound, Conflict, Unsafe)} | {
    401: Refused,
    412: Conflict,
    421: Refused,
}
"""The error class for each HTTP status. A 422 with a list of faults raises BadDocument instead."""


class AdminClient:
    """Client for one daemon. All methods raise Unavailable if the daemon is unreachable,
    Malformed if another server responds, and otherwise the error that the daemon returns."""

    def __init__(self, target: Target, *, timeout: float = TIMEOUT) -> None:
        self.url = target.url
        self._timeout = timeout
        self.last_warning = ""
        """The last warning header from the daemon that was printed to stderr. It is kept so that the same warning is
        not printed twice in a row."""
        self._headers = {
            "Authorization": f"Bearer {target.token}",
            USER_HEADER: quote(user_name(), errors="replace"),
        }

    def call(self, model: type[M], verb: str, /, *path: str, **more: Any) -> M:
        """Send a request, and parse the response as `model`. `path` has the URL's segments, such as "nodes", "eu-1".
        `more` may have a JSON body (`document`), `headers`, `timeout` and query parameters."""
        response = self.send(verb, *path, **more)
        try:
            return model.model_validate_json(response.body)
        except ValidationError as error:
            raise self._not_nodegate(response) from error

    def send(
        self,
        verb: str,
        /,
        *path: str,
        document: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
        **query: Any,
    ) -> Response:
        """Send `document` as JSON, omitting None values from `query`. Raises NotFound for an empty path segment."""
        if not all(path):  # e.g. an unset shell variable: the path would address the whole collection
            raise NotFound(f"there is nothing named '' in {path[0]}")
        url = "/".join(("/api/v1", *(quote(part, safe="") for part in path)))
        params = {
            name: str(value).lower() if isinstance(value, bool) else value
            for name, value in query.items()
            if value is not None
        }
        return self._request(verb, url, params, document=document, headers=headers, timeout=timeout)

    def text(self, path: str, **query: str) -> str:
        return self._request("GET", path, query).text

    def nodes(self, **filters: str | list[str] | None) -> NodesDocument:
        return self.call(NodesDocument, "GET", "nodes", **filters)

    def node(self, node_id: str) -> NodeDetail:
        return self.call(NodeDetail, "GET", "nodes", node_id)

    def revise(
        self,
        node_id: str,
        changes: Mapping[str, Any],
        *,
        version: int | None = None,
        wait: float | None = None,
    ) -> NodeDetail:
        """Update fields of a node. With `version`, the update is made only if the node's record still has that version.
        The daemon waits up to `wait` seconds for the change to take effect before it responds."""
        headers = {}
        if version is not None:
            headers = {"If-Match": f'"{version}"'}
        return self.call(NodeDetail, "PATCH", "nodes", node_id, document=changes, headers=headers, wait=wait)

    def status(self) -> StatusDocument:
        return self.call(StatusDocument, "GET", "status")

    def _request(
        self,
        verb: str,
        path: str,
        query: Mapping[str, Any],
        *,
        document: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
    ) -> Response:
        timeout = timeout or self._timeout
        url = f"{self.url.rstrip('/')}{path}?{urlencode(query, doseq=True)}"
        sent = {**self._headers, **(headers or {})}
        try:
            # No proxy: it must not see the token, and could not reach the loopback.
            response = blocking(fetch(verb, url, json=document, headers=sent, timeout=timeout))
        except TimeoutError as error:
            raise Unavailable(f"nodegate at {self.url} did not respond within {timeout:g} s") from error
        except CannotConnect as error:
            advice = "start it with `nodegate up`, or select another gateway with --state DIR or --admin URL"
            if SERVICE_STATE.is_dir():
                advice = "if it is this host's service, see `sudo systemctl status nodegate`"
            if urlsplit(self.url).port is None:
                advice = f"did you mean {self.url}:{ADMIN_PORT}?"
            raise Unavailable(f"cannot connect to nodegate at {self.url} ({error}); {advice}") from error
        except RequestFailed as error:
            raise Unavailable(f"the connection to nodegate at {self.url} failed: {error}") from error
        if response.status >= 300:
            raise self._failure(response)
        if (warning := response.headers.get(WARNING_HEADER)) and warning != self.last_warning:
            self.last_warning = warning
            print(f"warning: {warning}", file=sys.stderr)
        return response

    def _failure(self, response: Response) -> NodegateError:
        try:
            error = json.loads(response.body)["error"]
            message = str(error["message"])
            faults = list(error["faults"])
            if response.status == 422 and faults:
                return BadDocument(
                    Fault(file="not accepted", line=None, key=str(item["key"]), message=str(item["message"]))
                    for item in faults
                )
        except (ValueError, KeyError, TypeError):
            return self._not_nodegate(response)
        if response.status == 401:
            message = f"nodegate at {self.url} rejected this token; on its machine `nodegate token` prints the right one"
        return ERRORS.get(response.status, NodegateError)(message)

    def _not_nodegate(self, response: Response) -> Malformed:
        return Malformed(
            f"the server at {self.url} does not have nodegate's API "
            f"({response.method} {response.url.path}: status {response.status})"
        )
