"""Registry data loss: the recovery interface, and the message about lost nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Protocol

from nodegate.base.text.formats import abridged
from nodegate.model import Intent, Loss, Node, Source
from nodegate.ports import Registry

MAX_NAMED_NODES = 5
"""The most node ids that the message about a loss names. The node list shows all."""


class Recoverable(Registry, Protocol):
    """A registry that keeps lost nodes until an operator restores them or confirms the loss."""

    async def confirm(self) -> tuple[str, ...]:
        """Drop the lost nodes; return their ids."""

    async def restore(self) -> tuple[str, ...]:
        """Write the lost nodes back; return their ids."""


def loss_of(nodes: Iterable[str], cause: str) -> Loss | None:
    """Build the alert about nodes that the registry has lost, given their ids; None if there are none. `cause` starts
    the message, and says what has happened to the registry."""
    lost = tuple(sorted(nodes))
    if not lost:
        return None
    subject = f"{len(lost)} nodes that nobody removed are"
    if len(lost) == 1:
        subject = "a node that nobody removed is"
    return Loss(
        nodes=lost,
        text=f"{cause}: {subject} missing from it and still in use ({format_ids(lost)}). `nodegate registry restore` writes them back, "
        "`nodegate registry confirm` drops them",
    )


def joined(first: Loss | None, second: Loss | None) -> Loss | None:
    """Merge two losses, either of which may be None."""
    if first is None or second is None:
        return first or second
    return Loss(
        nodes=tuple(sorted({*first.nodes, *second.nodes})),
        text=f"{first.text}; {second.text}",
        recovered=first.recovered or second.recovered,
    )


def format_ids(nodes: Sequence[str]) -> str:
    return abridged(nodes, MAX_NAMED_NODES)


def is_worth_keeping(record: Node) -> bool:
    """True if this registry record must be recovered when it is lost. That is so unless it belongs to a node that is
    defined elsewhere, such as in nodegate.toml, and holds nothing but the default intent `serve`."""
    return record.source in {Source.REGISTRY, Source.DISCOVERED} or record.intent is not Intent.SERVE
