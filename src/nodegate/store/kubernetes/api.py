"""Kubernetes API client, with the credentials of this pod's service account or of a kubeconfig."""

from __future__ import annotations

import asyncio
import base64
import binascii
import io
import json
import os
import ssl
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import yaml

from nodegate.base.files.memory import memory_file
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.net.addresses import bracketed
from nodegate.base.net.backoff import Backoff, Throttled, retry_after
from nodegate.errors import Conflict, NodegateError, NotFound, Refused, Unavailable
from nodegate.store.consul.client import describe_error

SERVICE_ACCOUNT_DIR = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""The folder in which each pod finds its service account's credentials."""


@dataclass(frozen=True, slots=True)
class Access:
    """Connection settings for the API at `server`. At most one of `token` and `token_file` is set."""

    server: str
    tls: ssl.SSLContext | bool
    token: str = ""
    token_file: Path | None = None
    tls_name: str | None = None

    def headers(self) -> dict[str, str]:
        """Headers for one request; the token file is re-read because tokens rotate. Raises Unavailable."""
        token = self.token
        if self.token_file is not None:
            try:
                token = read_text(self.token_file).strip()
            except UnusableFile as error:
                raise Unavailable(f"the token {self.token_file}: {error}") from error
        if not token:
            return {}
        return {"Authorization": f"Bearer {token}"}


def find_access(kubeconfig: str, context: str, environ: Mapping[str, str]) -> Access:
    """Use the first of: `kubeconfig`, $KUBECONFIG, the pod's service account, ~/.kube/config. Raises Unavailable."""
    named = kubeconfig or environ.get("KUBECONFIG", "").partition(os.pathsep)[0]
    default = Path(environ.get("HOME", "/")) / ".kube/config"
    host = environ.get("KUBERNETES_SERVICE_HOST")
    try:
        if not named and host:
            port = environ.get("KUBERNETES_SERVICE_PORT", "443")
            tls = _context(cafile=str(SERVICE_ACCOUNT_DIR / "ca.crt"))
            return Access(f"https://{bracketed(host)}:{port}", tls, token_file=SERVICE_ACCOUNT_DIR / "token")
        if not named and not default.exists():
            raise Unavailable(
                f"no Kubernetes credentials: not running in a pod, `kubeconfig` is not set, and {default} does not exist"
            )
        return _load_kubeconfig(Path(named or default), context)
    except OSError as error:  # includes ssl.SSLError
        if named:
            path = Path(named)
        elif host:
            path = SERVICE_ACCOUNT_DIR
        else:
            path = default
        raise Unavailable(f"{path}: {error.strerror or error}") from error


def _load_kubeconfig(path: Path, context: str) -> Access:
    try:
        document = yaml.safe_load(read_text(path))
        chosen = context or document.get("current-context") or ""
        entry = _named(document, "context", chosen)
        cluster = _named(document, "cluster", entry["cluster"])
        user = _named(document, "user", entry["user"]) if entry.get("user") else {}
        server = str(cluster["server"])
        if "exec" in user or "auth-provider" in user:
            raise Unavailable(
                f"{path}: context {chosen!r} gets its token from another program, which nodegate does not support; "
                "create a service account with a token, and use it in a separate kubeconfig"
            )
        token = ""
        token_file = None
        if user.get("tokenFile"):
            token_file = path.parent / user["tokenFile"]
        else:
            token = str(user.get("token") or "")
        return Access(
            server.rstrip("/"),
            _tls(cluster, user, path.parent),
            token=token,
            token_file=token_file,
            tls_name=cluster.get("tls-server-name"),
        )
    except UnusableFile as error:
        raise Unavailable(f"{path}: {error}") from error
    except (yaml.YAMLError, AttributeError, TypeError, KeyError, binascii.Error) as error:
        raise Unavailable(f"{path} is not a valid kubeconfig: {' '.join(str(error).split())}") from error


def _named(document: Mapping[str, Any], what: str, name: str) -> Mapping[str, Any]:
    for one in document.get(f"{what}s") or ():
        if one["name"] == name:
            found: Mapping[str, Any] = one[what]
            return found
    raise KeyError(f"it has no {what} {name!r}")


def _context(*, cafile: str | None = None, cadata: str | None = None) -> ssl.SSLContext:
    """A TLS context that accepts CAs without RFC 5280's extensions. Many clusters have such CAs, and Python 3.13
    rejects them by default."""
    context = ssl.create_default_context(cafile=cafile, cadata=cadata)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def _tls(cluster: Mapping[str, Any], user: Mapping[str, Any], folder: Path) -> ssl.SSLContext:
    """Build the TLS context for a kubeconfig's `cluster` and `user`. Raises OSError for files that cannot be read."""
    cafile = cadata = None
    if name := cluster.get("certificate-authority"):
        cafile = str(folder / name)
    if encoded := cluster.get("certificate-authority-data"):
        cadata = base64.b64decode(encoded).decode()
    tls = _context(cafile=cafile, cadata=cadata)
    if cluster.get("insecure-skip-tls-verify"):
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
    if "client-certificate-data" in user:
        parts = (base64.b64decode(user[part]) for part in ("client-certificate-data", "client-key-data"))
        # `ssl` loads keys only from files. Give it a file in memory, so that this also works on a full disk.
        with memory_file(b"\n".join(parts)) as file:
            tls.load_cert_chain(f"/proc/self/fd/{file}")
    elif "client-certificate" in user:
        tls.load_cert_chain(folder / user["client-certificate"], folder / user["client-key"])
    return tls


REQUEST_TIMEOUT = 5.0
"""Seconds to connect, and to wait for the next byte of a response."""
RETRY_DELAYS = (0.5,) * 10
"""Minimum pauses before the retries of a request that got status 429, in seconds. `Retry-After` extends them."""
RENEWAL_INTERVAL = 1.0
"""Minimum seconds between two reloads of the Kubernetes credentials after failed requests."""
SERIAL_PERIOD = 120.0
"""Seconds after a status 429 during which the client sends only one request at a time. The API server limits
concurrency, and increases `Retry-After` the more requests it rejects, so parallel requests would only delay each
other."""


class Api:
    """A client for the Kubernetes API; create it with `connect`. `timeout` is in seconds, by default REQUEST_TIMEOUT.

    A request that gets status 429 is retried after `Retry-After`, and raises Throttled if that takes too long. After
    status 401 or a failed connection, the callback `renew` reloads the connection settings, because tokens,
    certificates and addresses can change.
    """

    def __init__(
        self,
        client: aiohttp.ClientSession,
        access: Access,
        timeout: float | None = None,
        renew: Callable[[], Access] | None = None,
    ) -> None:
        self._renew = renew
        self._next_renewal = 0.0
        self._client = client
        self._timeout = timeout or REQUEST_TIMEOUT
        self._access = access
        self._backoff = Backoff(RETRY_DELAYS)
        self._serial = asyncio.Lock()
        self._serial_until = 0.0

    @property
    def server(self) -> str:
        return self._access.server

    async def request(
        self,
        method: str,
        path: str,
        document: object = None,
        params: Mapping[str, str] | None = None,
        *,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Send a request to the Kubernetes API, with `document` as its JSON body, and return the response's JSON.

        Raises Refused for a missing permission, NotFound for a missing object, Conflict for a concurrent change, and
        otherwise Unavailable. The errors quote the API's message.
        """
        async with self._open(method, path, document, params, headers) as response:
            return await _json(response)

    async def create(self, path: str, api_version: str, kind: str, labels: Mapping[str, str]) -> Any:
        """Return the Kubernetes object at `path`, after creating an empty one if there is none. Raises Unavailable or
        Refused.

        This uses server-side apply rather than POST, because a Role can then limit creation to specific object names.
        """
        metadata = {"name": path.rpartition("/")[2], "labels": labels}
        try:
            return await self.request(
                "PATCH",
                path,
                {"apiVersion": api_version, "kind": kind, "metadata": metadata},
                {"fieldManager": "nodegate", "force": "true"},
                headers={"Content-Type": "application/apply-patch+yaml"},
            )
        except NotFound as error:  # the namespace does not exist
            raise Unavailable(str(error)) from error

    async def patch(self, path: str, patch: object) -> Any:
        """Apply a merge patch; with a resourceVersion in it, this is a compare-and-set. Raises like `request`."""
        return await self.request(
            "PATCH", path, patch, headers={"Content-Type": "application/merge-patch+json"}
        )

    async def events(
        self, path: str, params: Mapping[str, str], seconds: int, *, headers: Mapping[str, str] | None = None
    ) -> AsyncGenerator[list[bytes], None]:
        """Watch the Kubernetes objects at `path` for up to `seconds`. Yield batches of events as they arrive, each
        event as one line of JSON. Raises the same errors as `request`."""
        params = {**params, "watch": "1", "timeoutSeconds": str(seconds)}
        partial_line = b""
        async with self._open("GET", path, None, params, headers, seconds) as response:
            while chunk := await response.content.readany():
                *lines, partial_line = (partial_line + chunk).split(b"\n")
                if lines:
                    yield lines

    async def watch(
        self, path: str, params: Mapping[str, str], seconds: int
    ) -> AsyncGenerator[list[bytes], None]:
        """Watch the Kubernetes objects at `path` for up to `seconds`, yielding batches of JSON event lines. Unlike
        `events`, this stops silently on an error."""
        with suppress(NodegateError):
            async with aclosing(self.events(path, params, seconds)) as events:
                async for lines in events:
                    yield lines

    @asynccontextmanager
    async def _open(
        self,
        method: str,
        path: str,
        document: object,
        params: Mapping[str, str] | None,
        headers: Mapping[str, str] | None,
        seconds: float = 0.0,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and yield its successful response. `seconds` extends the read timeout. Raises like
        `request`."""
        access = self._access
        body = None if document is None else json.dumps(document).encode()
        timeout = aiohttp.ClientTimeout(total=None, connect=self._timeout, sock_read=seconds + self._timeout)
        now = asyncio.get_running_loop().time

        async def send() -> aiohttp.ClientResponse:
            turn: AbstractAsyncContextManager[None] = nullcontext()
            max_wait = None
            if now() < self._serial_until:
                turn = self._serial
                if (
                    seconds
                ):  # only watches set `seconds`; limit how long one may block other requests while it starts
                    max_wait = 2 * self._timeout
            async with turn:
                async with asyncio.timeout(max_wait):
                    response = await self._client.request(
                        method,
                        access.server + path,
                        data=None if body is None else io.BytesIO(body),
                        params=params,
                        headers={"Content-Type": "application/json", **access.headers(), **(headers or {})},
                        timeout=timeout,
                        ssl=access.tls,
                        server_hostname=access.tls_name,
                        allow_redirects=False,
                    )
            if response.status in {200, 201}:
                return response
            if response.status == 429:
                self._serial_until = now() + SERIAL_PERIOD
            async with response:
                if response.status == 401:
                    await self._renew_access()
                raise _error(response, await _json(response))

        resource = path, (params or {}).get("fieldSelector")
        try:
            async with await self._backoff.run(resource, send) as response:
                yield response
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            await self._renew_access()
            raise Unavailable(f"{access.server}: {describe_error(error)}") from error

    async def _renew_access(self) -> None:
        now = asyncio.get_running_loop().time()
        if self._renew is None or now < self._next_renewal:
            return
        self._next_renewal = now + RENEWAL_INTERVAL
        with suppress(Unavailable):  # keep the old credentials if their file is only half written
            self._access = await asyncio.to_thread(self._renew)


async def _json(response: aiohttp.ClientResponse) -> Any:
    try:
        return await response.json(content_type=None)
    except ValueError:
        return None


def _error(response: aiohttp.ClientResponse, body: Any) -> NodegateError:
    message = body.get("message") if isinstance(body, dict) else None
    if response.status == 401:
        return Refused("Kubernetes does not accept the token (401); a renewed one is used at once")
    if response.status == 403:
        return Refused(f"missing permission, which a Role must grant (403): {message}")
    if response.status == 429:
        return Throttled(
            f"Kubernetes is rate-limiting requests (429): {message or response.reason}",
            retry_after=retry_after(response.headers.get("Retry-After", ""), time.time()),
        )
    error_types = {404: NotFound, 409: Conflict}
    return error_types.get(response.status, Unavailable)(
        f"Kubernetes returned {response.status}: {message or response.reason}"
    )


@asynccontextmanager
async def connect(
    kubeconfig: str = "", context: str = "", *, request_timeout: float | None = None
) -> AsyncIterator[Api]:
    """Yield a Kubernetes API client with the credentials of `kubeconfig`, or else of $KUBECONFIG, the pod's service
    account or ~/.kube/config. Raises Unavailable."""
    find = partial(find_access, kubeconfig, context, os.environ)
    access = await asyncio.to_thread(find)
    async with aiohttp.ClientSession(trust_env=False) as client:
        yield Api(client, access, request_timeout, find)
