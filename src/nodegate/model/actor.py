"""The author of a change, for the audit log."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

USER_HEADER = "X-Nodegate-User"
"""The header in which the CLI sends its user's percent-encoded login name. Any holder of the admin token can set it."""


class ActorType(StrEnum):
    OPERATOR = "operator"  # a person, through the CLI, the dashboard, a signal or nodegate.toml
    OWNER = "owner"  # a node's owner, through the portal
    TOKEN = "token"  # noqa: S105 -- any other client of the admin API
    GATEWAY = "gateway"  # another gateway of the cluster
    AUTOMATIC = "automatic"  # nodegate itself, a policy, a node or a source of nodes


@dataclass(frozen=True, slots=True)
class Actor:
    """Who made a change (`type`, `name`), through which interface (`via`), and from which IP address; "" if unknown."""

    type: ActorType
    name: str = ""
    via: str = ""
    address: str = ""

    def __str__(self) -> str:
        """Describe the actor, as in `operator alice via cli from 127.0.0.1`."""
        parts = (
            self.type,
            self.name,
            self.via and f"via {self.via}",
            self.address and f"from {self.address}",
        )
        return " ".join(filter(None, parts))


AUTOMATIC = Actor(ActorType.AUTOMATIC)


def peer(name: str = "") -> Actor:
    """The actor for a change that came from another gateway. That gateway's audit log names the original actor."""
    return Actor(ActorType.GATEWAY, name, via="cluster")
