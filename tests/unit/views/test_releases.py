"""Which nodes count as outdated."""

from types import SimpleNamespace

import pytest

from nodegate.model import Instant, Node, NodeHealth, Observation, Ownership, Reading, Seconds, Status
from nodegate.views.releases import outdated_nodes, release_notes


def fleet(**software):
    """Each value is `APP VERSION`. The name says if a node is a volunteer's, is down, or is in another pool."""
    snapshot = SimpleNamespace(nodes=[], observations={}, health=SimpleNamespace(nodes={}))
    for name, text in software.items():
        app, _, version = text.rpartition(" ")
        ownership = Ownership.THIRD_PARTY if "volunteer" in name else Ownership.OWN
        pool = "other" if "other" in name else "main"
        snapshot.nodes.append(Node(id=name, url=f"http://{name}", kind="evm", pool=pool, ownership=ownership))
        reading = Reading(app=app or None, version=version or None)
        snapshot.observations[name] = Observation(
            node_id=name, at=Instant(0), duration=Seconds(0), outcome=reading
        )
        status = Status.DOWN if "down" in name else Status.UP
        snapshot.health.nodes[name] = NodeHealth(node_id=name, status=status, since=Instant(0))
    return snapshot


@pytest.mark.parametrize(
    ("software", "expected"),
    [
        ({"own": "Geth 1.14.0", "volunteer": "geth 1.9.25"}, {"volunteer": "Geth 1.14.0"}),
        ({"own": "IRI 1.8.6", "own_2": "IRI 1.8.5"}, {"own_2": "IRI 1.8.6"}),
        ({"own": "IRI 1.8.6", "volunteer_down": "IRI 1.8.5"}, {"volunteer_down": "IRI 1.8.6"}),
        ({"own": "1.21.0", "volunteer": "1.21.0-rc"}, {"volunteer": "1.21.0"}),
        ({"own": "1.21.0-alpha", "volunteer": "1.20.0-alpha"}, {"volunteer": "1.21.0-alpha"}),
        ({"own": "IRI 1.8.6-RELEASE", "volunteer": "IRI v1.8.6"}, {}),
        ({"own": "Erigon 3.0.0", "volunteer": "Geth 1.14.0"}, {}),
        ({"own": "Geth 1.14.0", "volunteer": "Geth 99.0.0", "volunteer_2": "Geth 1.14.0"}, {}),
        ({"own": "Geth 1.14.0", "own_canary": "Geth 1.15.0-unstable"}, {}),
        ({"own": "Geth 1.14.0", "own_down": "Geth 1.15.0"}, {}),
        ({"own": "Geth 1.14.0", "own_other": "Geth 1.15.0"}, {}),
        ({"own": "Geth 1.14.0", "volunteer": "Geth ", "volunteer_2": "Geth custom"}, {}),
    ],
)
def test_a_node_is_compared_with_the_same_software_on_the_healthy_trusted_nodes_of_its_pool(
    software, expected
):
    assert {name: str(release) for name, release in outdated_nodes(fleet(**software)).items()} == expected


def test_a_large_fleet_gets_one_short_note():
    volunteers = {f"volunteer_{number}": "IRI 1.8.5" for number in range(1000)}
    (note,) = release_notes(outdated_nodes(fleet(own="IRI 1.8.6", **volunteers)))
    assert note.startswith(
        "a trusted node runs IRI 1.8.6, and these nodes of its pool run an older release: volunteer_0, "
    )
    assert note.endswith("volunteer_9 and 990 more")
