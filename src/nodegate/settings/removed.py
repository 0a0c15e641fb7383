"""Settings of removed features, and what an operator must do about them."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from pydantic import ValidationError

from nodegate.base.documents.lines import KeyPath
from nodegate.settings.registry import REPLICATED, RegistrySettings

_REMOVED = {
    ("remote_firewall",): (
        "delete this table: the remote firewall was removed, because IOTA nodes cannot use it since version 1.35"
    ),
    ("gateway", "guard_binding"): "delete this setting: HAProxy always calls the guard directly",
    ("registry", "migrate_from"): (
        "delete this setting: gateways:// was removed. If any gateway has not been migrated from it yet, first finish "
        "the migration with the release that you ran before"
    ),
}


def move_command(target: str, state: str | None) -> str:
    """The command that copies the `gateways://` registry in the directory `state` (None: the default) to `target`."""
    options = ["--from", REPLICATED, *(["--state", state] if state else [])]
    return shlex.join(["nodegate", "registry", "move", target, *options])


def take_removed(data: dict[str, Any], state: str | None) -> list[tuple[KeyPath, str]]:
    """Delete the removed settings from the raw settings `data`, and return an error for each as (key, message).

    A `gateways://` URL is an error too, but stays. `state` is the gateway's state directory, if it is known."""
    found = list(_replicated_url(data.get("registry"), state))
    for path, message in _REMOVED.items():
        table = data.get(path[0]) if len(path) > 1 else data
        if isinstance(table, dict) and table.pop(path[-1], None) is not None:
            found.append((path, message))
    return found


def _replicated_url(registry: object, state: str | None) -> Iterator[tuple[KeyPath, str]]:
    if not isinstance(registry, dict) or "url" not in registry:
        return
    with suppress(ValidationError):  # reported with the other settings
        if RegistrySettings(url=registry["url"]).is_replicated:
            message = (
                "gateways:// was removed, because it could lose changes. Stop one gateway's daemon with SIGTERM, which "
                "leaves HAProxy serving, and move its state. For a cluster on Consul, run "
                f"`{move_command('consul://127.0.0.1:8500', state)}`, with CONSUL_HTTP_TOKEN set if it has ACLs; "
                "kubernetes://NAMESPACE is a possible target too. "
                f"For a single gateway, run `{move_command('sqlite', state)}`. Then set this setting to the target on "
                "every gateway"
            )
            yield ("registry", "url"), message
