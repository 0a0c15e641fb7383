"""Finds nodes whose software is older than that of their pool's trusted nodes. This never affects routing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from nodegate.health.formats import Version, listed, parse_version, short
from nodegate.model import Intent, Node, Snapshot

MAX_NAMED_NODES = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """The software that a node reports."""

    app: str
    """The software's name, such as `Geth`; empty for a kind whose nodes report only a version."""
    text: str
    version: Version

    @property
    def rank(self) -> tuple[bool, Version]:
        """The sort key for choosing a pool's current release. Stable releases rank above all pre-releases, so that a
        node that tries a pre-release does not make the others outdated."""
        _, stage = self.version
        return stage == 0, self.version

    def __str__(self) -> str:
        return f"{self.app} {self.text}".strip()


def outdated_nodes(snapshot: Snapshot) -> dict[str, Release]:
    """Return the release to which each outdated node should be upgraded, by node id.

    That is the newest release of the same software on a healthy trusted node of its pool. Third parties do not count,
    because they could report any version. Nor does a node that is down, which may be on another chain."""
    nodes = (node for node in snapshot.nodes if node.intent is not Intent.REMOVE)
    outdated: dict[str, Release] = {}
    for group in _by_software(nodes, snapshot).values():
        trusted = [release for node, release in group if _sets_standard(node, snapshot)]
        if trusted:
            current = max(trusted, key=lambda release: release.rank)
            outdated |= {node.id: current for node, release in group if release.version < current.version}
    return outdated


def release_notes(outdated: Mapping[str, Release]) -> Iterator[str]:
    """Yield a note for `nodegate status` about each release to which some nodes should be upgraded."""
    by_release = defaultdict(list)
    for node_id, current in outdated.items():
        by_release[str(current)].append(node_id)
    for name, node_ids in sorted(by_release.items()):
        yield (
            f"a trusted node runs {name}, and these nodes of its pool run an older release: "
            f"{listed(node_ids, limit=MAX_NAMED_NODES)}"
        )


def _by_software(
    nodes: Iterable[Node], snapshot: Snapshot
) -> dict[tuple[str, str, str], list[tuple[Node, Release]]]:
    """The nodes with a comparable version, by pool, kind and software."""
    groups = defaultdict(list)
    for node in nodes:
        observation = snapshot.observations.get(node.id)
        reading = observation.last_reading if observation else None
        if reading is None or reading.version is None or (version := parse_version(reading.version)) is None:
            continue
        release = Release(app=short(reading.app or ""), text=short(reading.version), version=version)
        groups[node.pool, node.kind, release.app.casefold()].append((node, release))
    return groups


def _sets_standard(node: Node, snapshot: Snapshot) -> bool:
    health = snapshot.health.nodes.get(node.id)
    return not node.is_third_party and health is not None and health.status.is_healthy
