"""API keys of nodes: resolves references to them, and keeps literal keys out of listings."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from nodegate.base.files.private import write_private
from nodegate.base.files.text import UnusableFile, read_text
from nodegate.base.text.redaction import ENV_KEY_PREFIX, subprocess_environ
from nodegate.errors import Unavailable
from nodegate.model import Inventory, Node, Secret, Source
from nodegate.settings.nodes import FILE_KEY_PREFIX, is_reference
from nodegate.store.losses import Recoverable

log = logging.getLogger("nodegate.registry")


UNTRUSTED_KEY_ERROR = (
    "external services cannot use this gateway's keys; add the node by command, or in nodegate.toml"
)


class KeyedRegistry:
    """Wraps the registry `inner`, and fills in each node's current API key.

    A key that was given literally, not as `file:` or `env:`, is stored in `inner`, so that other gateways get it too.
    Nodes returned by this class instead refer to a file with that key in `directory`, so that listings and exports show
    no secret.
    """

    def __init__(self, inner: Recoverable, directory: Path, environ: Mapping[str, str]) -> None:
        self._inner = inner
        # These four methods involve no API keys, so they are delegated directly.
        self.changed = inner.changed
        self.delete = inner.delete
        self.confirm = inner.confirm
        self.restore = inner.restore
        self._directory = directory.absolute()
        self._environ = environ
        self._known: dict[str, Secret] = {}
        self._literal: set[str] = set()
        self._cleaned = False

    async def read(self) -> Inventory:
        """Read all nodes from the wrapped registry, and fill in the current value of each node's API key."""
        inventory = await self._inner.read()
        if not self._cleaned:
            await asyncio.to_thread(self._clean, inventory.nodes)
        if all(node.key is None for node in inventory.nodes):
            return inventory
        return await asyncio.to_thread(self.with_keys, inventory)

    async def put(self, node: Node) -> Node:
        return (await self.put_all([node]))[0]

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Store the nodes. An API key that was given literally is stored as it is, but the returned nodes refer to a
        local file with that key instead."""
        stored = await self._inner.put_all([self._record(node) for node in nodes])
        return await asyncio.to_thread(lambda: tuple(map(self._with_key, stored)))

    def environ_for_commands(self) -> dict[str, str]:
        """The environment variables for external programs that nodegate runs, without those that hold nodes' API keys
        or nodegate's own secrets."""
        return subprocess_environ(self._environ, tuple(self._known))

    def _record(self, node: Node) -> Node:
        """Prepare `node` for storing. If its API key was given literally, put that key back in place of the reference
        to the local key file."""
        key = self._known[node.key].value if node.key in self._literal else node.key
        return replace(node, key=key, secret=Secret())

    def with_keys(self, inventory: Inventory) -> Inventory:
        return replace(inventory, nodes=tuple(map(self._with_key, inventory.nodes)))

    def _with_key(self, node: Node) -> Node:
        reference = f"{FILE_KEY_PREFIX}{self._directory / node.id}"
        if node.key is None or is_reference(node.key):
            self._literal.discard(reference)
        if node.key is None:
            return node
        if is_reference(node.key):
            # A node from a Consul service may not refer to a local key. Otherwise anyone who can register a service
            # could have any local file sent to their own server.
            if node.source is Source.SERVICE:
                return replace(node, secret=Secret(fault=UNTRUSTED_KEY_ERROR))
            return replace(node, secret=self._read(node.key))
        secret = Secret(value=node.key)
        if self._known.get(reference) != secret:
            self._write_key(self._directory / node.id, node.key)
            self._known[reference] = secret
        self._literal.add(reference)
        return replace(node, key=reference, secret=secret)

    def _read(self, key: str) -> Secret:
        """Resolve a reference to an API key, such as `file:PATH`. If that fails, return the last known value together
        with the error."""
        last = self._known.get(key, Secret())
        try:
            secret = Secret(value=read_key(key, self._environ))
        except UnusableFile as error:
            secret = replace(last, fault=str(error))
        if secret.fault != last.fault:
            log.warning("%s", secret.fault or f"{key.partition(':')[2]} can be read again")
        self._known[key] = secret
        return secret

    def _write_key(self, path: Path, key: str) -> None:
        """Write a node's API key to the file at `path`. A failure is only logged: the registry has the key too, and the
        file exists only so that listings can show its path instead of the key."""
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_private(path, key + "\n")
        except (OSError, Unavailable) as error:
            log.warning("cannot write the key file of node %s: %s", path.name, error)

    def _clean(self, nodes: Sequence[Node]) -> None:
        """Delete the API key files of nodes that were removed before this start. A file that any node refers to is
        kept, because users may put their own key files in the same directory."""
        self._cleaned = True
        references = {node.key for node in nodes}
        node_ids = {node.id for node in nodes}
        for path in self._directory.glob("*"):
            if path.name not in node_ids and f"{FILE_KEY_PREFIX}{path}" not in references:
                with suppress(OSError):
                    path.unlink()


def read_key(key: str, environ: Mapping[str, str]) -> str:
    """Resolve a reference such as `file:PATH`; return a literal key unchanged. Raises UnusableFile, naming the
    source."""
    if not is_reference(key):
        return key
    if key.startswith(ENV_KEY_PREFIX):
        name = key.removeprefix(ENV_KEY_PREFIX)
        source = f"the variable {name}"
        text = environ.get(name, "")
    else:
        path = Path(key.removeprefix(FILE_KEY_PREFIX))
        source = f"the key file {path}"
        try:
            text = read_text(path)
        except UnusableFile as error:
            raise UnusableFile(f"{source} {error}") from error
    text = text.strip()
    if not text and key.startswith(FILE_KEY_PREFIX):
        raise UnusableFile(f"{source} is empty")
    if not text:
        raise UnusableFile(f"{source} is not set")
    if not text.isprintable():
        raise UnusableFile(f"{source} must contain only the key, on one line")
    return text
