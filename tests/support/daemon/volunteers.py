"""Turns node records into those of third parties."""

from dataclasses import replace

from nodegate.model import Node, Ownership


def volunteer(node: Node, owner: str, *, established: bool = True) -> Node:
    labels = {"volunteer": owner} | ({"probation": "passed"} if established else {})
    return replace(node, ownership=Ownership.THIRD_PARTY, labels=labels)


def with_owners(nodes: dict[str, Node], owners: str) -> dict[str, Node]:
    """`owners` has a letter for each node: a capital if it is established, and `-` for the operator."""
    return {
        name: node if owner == "-" else volunteer(node, owner.lower(), established=owner.isupper())
        for (name, node), owner in zip(nodes.items(), owners, strict=True)
    }


def nodes_of(owners: str, kind: str = "evm") -> dict[str, Node]:
    """Nodes `n0`, `n1`, … with these owners."""
    names = [f"n{number}" for number in range(len(owners))]
    return with_owners({name: Node(id=name, url="http://192.0.2.1", kind=kind) for name in names}, owners)
