"""Consul's key-value store with compare-and-set."""

from __future__ import annotations

import asyncio
import base64
import binascii
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from nodegate.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.model import Seconds
from nodegate.ports import Entry, Listing
from nodegate.store.consul.client import WAIT, ConsulClient, NotSent

FLAG_BITS = 63
"""The number of random bits in a key's `Flags` field, by which a writer recognises its own write. The field has 64
bits."""
MAX_ATTEMPTS = 3
"""The most times that one write is sent. It is sent again only if its response was lost and a read shows that it did
not take effect."""
LEADER_POLL_INTERVAL = 0.25
"""Seconds between reads while waiting for a leader to confirm the outcome of a write."""


class KeyValues:
    """The key-value store of one Consul cluster. All methods also raise the errors of `ConsulClient`."""

    def __init__(self, client: ConsulClient) -> None:
        self._client = client

    async def get(self, key: str, *, stale: bool = False) -> Entry | None:
        """Read a key; None if it does not exist. This uses a transaction because Consul 1.21.5 rejects most special
        characters in a key's URL path, such as the colons of an IPv6 address, even if the key exists."""
        operations = [{"KV": {"Verb": "get", "Key": key}}]
        reply = await self._client.get("/v1/txn", body=operations, stale=stale, missing_ok=True)
        found = _parse_results(key, reply.value)
        if found is None:
            return None
        if not found:  # the key exists, but ACLs filtered it out
            raise Refused(f"Consul hides {key}; the token needs key_prefix read for it")
        return _parse_entries([result["KV"] for result in found])[key]

    async def below(
        self,
        prefix: str,
        *,
        index: int | None = None,
        wait: Seconds = WAIT,
        stale: bool = False,
        consistent: bool = False,
    ) -> Listing:
        """List the keys with `prefix`; with an `index`, first wait up to `wait` seconds for a change.

        `stale` lets any server respond if there is no leader. `consistent` makes the leader verify that its data is
        current. A token without read access gets an empty listing and no error, because Consul filters silently.
        """
        reply = await self._client.get(
            f"/v1/kv/{quote(prefix, safe='/')}",
            params={"recurse": ""},
            index=index,
            wait=wait,
            stale=stale,
            missing_ok=True,
            consistent=consistent,
        )
        return Listing(entries=_parse_entries(reply.value), index=reply.index, fresh=reply.fresh)

    async def children(self, prefix: str) -> set[str]:
        """The keys with `prefix`, each cut off after the next slash."""
        params = {"keys": "", "separator": "/"}
        reply = await self._client.get(f"/v1/kv/{quote(prefix, safe='/')}", params=params, missing_ok=True)
        return set(map(str, reply.value or ()))

    async def put(
        self, key: str, value: bytes, *, version: int | None = None, flags: int | None = None
    ) -> int:
        """Write the key if its version is `version` (0: it must not exist; None: any), and return the new version.
        Otherwise raise Conflict and write nothing.

        `flags` is a number that Consul stores with the value. It must be unique to this write, and is random by
        default. If the response is lost, as in a leader change, the stored number shows whether the write must be
        retried.
        """
        if version is not None and version < 0:
            raise Conflict(f"{key}: {version} is not a valid version")
        if flags is None:
            flags = secrets.randbits(FLAG_BITS)
        operation: dict[str, Any] = {
            "Verb": "set",
            "Key": key,
            "Value": base64.b64encode(value).decode(),
            "Flags": flags,
        }
        if version is not None:
            operation["Verb"] = "cas"
            operation["Index"] = version
        results, found = await self._execute(
            operation, lambda found: found is not None and (found.flags, found.value) == (flags, value)
        )
        if found is not None:
            return found.version
        return int(results[0]["KV"]["ModifyIndex"])

    async def delete(self, key: str, *, version: int | None = None) -> None:
        """Delete the key if its version is `version` (None: any). Raises NotFound or Conflict, and deletes nothing."""
        found = await self.get(key)
        if found is None:
            raise NotFound(f"there is no key {key}")
        expected = found.version if version is None else version
        if found.version != expected:
            raise Conflict(f"{key} was changed meanwhile (version {found.version}, not {expected})")
        operation = {"Verb": "delete-cas", "Key": key, "Index": expected}
        await self._execute(operation, lambda found: found is None)

    async def _execute(
        self, operation: dict[str, Any], applied: Callable[[Entry | None], bool]
    ) -> tuple[list[dict[str, Any]], Entry | None]:
        """Execute one write `operation` as a Consul transaction. Raises Conflict on a version mismatch.

        Normally returns the transaction's results and None. If the response is lost or reports a mismatch, the key is
        read and passed to `applied`, which says whether the write took effect anyway. If so, returns no results and
        that entry.
        """
        key = operation["Key"]
        for attempt in range(1, MAX_ATTEMPTS + 1):
            try:
                reply = await self._client.put("/v1/txn", [{"KV": operation}], accept=frozenset({409}))
                results = _parse_results(key, reply)  # None: rolled back on a version mismatch
            except NotSent:
                raise
            except Unavailable as error:
                found = await self._read_from_leader(key, error)
                if applied(found):
                    return [], found
                if attempt == MAX_ATTEMPTS:
                    raise
            else:
                if results is not None:
                    return results, None
                if applied(found := await self.get(key)):
                    return [], found
                raise Conflict(f"{key} was changed meanwhile; read it again")
        raise AssertionError("the last attempt returns or raises")

    async def _read_from_leader(self, key: str, cause: Unavailable) -> Entry | None:
        """Read the key once there is a leader. Raises Unavailable if there is none within the client's timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._client.timeout
        # The loop checks the deadline itself. With `asyncio.timeout`, a read that times out at the same moment would
        # swallow the cancellation.
        while loop.time() < deadline:
            with suppress(Unavailable):
                return await self.get(key)
            await asyncio.sleep(LEADER_POLL_INTERVAL)
        raise Unavailable(f"{cause}; whether {key} was changed is unknown: check before you retry") from cause


_MISMATCH_ERRORS = ("index is stale", "doesn't exist")


def _parse_results(key: str, reply: Any) -> list[dict[str, Any]] | None:
    """Extract the results from Consul's `reply` to a transaction. Returns None if `key` is missing or does not have the
    expected version. Raises Refused for any other error in the reply."""
    if not isinstance(reply, dict):
        raise Malformed(f"Consul's response to a transaction is {reply!r}")
    errors = [str(error.get("What")) for error in reply.get("Errors") or ()]
    if not errors:
        return list(reply.get("Results") or [])
    if all(any(marker in error for marker in _MISMATCH_ERRORS) for error in errors):
        return None
    raise Refused(
        f"Consul refuses to write {key}: {'; '.join(errors)}; the token needs key_prefix write for it"
    )


def _parse_entries(found: Any) -> dict[str, Entry]:
    try:
        return {
            item["Key"]: Entry(
                key=item["Key"],
                value=base64.b64decode(item["Value"] or b"", validate=True),
                version=int(item["ModifyIndex"]),
                flags=int(item.get("Flags", 0)),
            )
            for item in found or ()
        }
    except (TypeError, KeyError, ValueError, binascii.Error) as error:
        raise Malformed(f"Consul's list of keys is malformed: {error!r}") from error
