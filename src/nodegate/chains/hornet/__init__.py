"""Kind `hornet`: the REST API of HORNET 2 (`/api/core/v2`, Stardust) and HORNET 1 (`/api/v1`, Chrysalis).

A node serves only its own generation's `info` (otherwise 404, or 401 and 403 from its route lists), so the probe falls
back to the other generation and remembers which one worked. HORNET 2 lists its APIs, plug-ins included, in
`/api/routes`. HORNET 0.x has IRI's API and is of kind `iri`.

Options: `generation` (default 2) is the API to try first; `health` (default true) trusts a node that reports itself
unhealthy, disable it for a development node without peers; `check_exposed` (default false) also checks whether the peer
list is public; `peer_id` is the node's peer ID, by which the gateway recognises the tokens that it issued;
`jwt_file` has the token with which the dashboard manages its peers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from nodegate.chains.iri import REMOTE_POW
from nodegate.errors import Malformed
from nodegate.kinds import fields
from nodegate.kinds.adapter import (
    Conversation,
    KindAdapter,
    OptionValidator,
    ProbeResult,
    boolean,
    is_on,
    must_be,
)
from nodegate.kinds.documents import dig, document_of, final_blocks, get
from nodegate.model import (
    Answer,
    BlockReport,
    Criteria,
    Instant,
    Node,
    Question,
    Reading,
    Responses,
    Seconds,
    Traffic,
)
from nodegate.ports import Conventions

INFO: Final[Mapping[int, str]] = {2: "/api/core/v2/info", 1: "/api/v1/info"}
"""The path of the node info endpoint, by HORNET's major version."""

PEERS: Final[Mapping[int, str]] = {2: "/api/core/v2/peers", 1: "/api/v1/peers"}
"""The path of the peer list, by HORNET's major version. It must not be public: a client that can read the peers can
also change them."""

ROUTES: Final = "/api/routes"
"""Lists HORNET 2's APIs: `core/v2`, and the routes of its INX plug-ins."""

ABSENT_STATUSES: Final = frozenset({401, 403, 404})
"""The statuses with which a HORNET node refuses a request for the API of the other major version."""

POW: Final = "pow"
"""HORNET's name for remote proof of work in `features`; the case varies."""

_RESPONSES = Responses(
    statuses=(200, 201, 204),  # 201: a block was submitted, and Location has its id
    # HORNET 2 has a binary type of its own; HORNET 1 has the generic one.
    content_types=("application/json", "application/vnd.iota.serializer-v1", "application/octet-stream"),
    headers=("location",),
)


class Hornet(KindAdapter):
    kind = "hornet"
    # Sessions are sticky, because a block that a client has submitted reaches other nodes only a moment later. The API
    # is REST, so no body field names a method.
    traffic = Traffic(responses=_RESPONSES, affinity=True)
    # A lag of two milestones is allowed, because HORNET still serves tips and accepts blocks then. There is no minimum
    # of peers: only a node's operator may list them, and a node without any reports itself unhealthy.
    criteria = Criteria(unit="milestone", max_lag=2, max_latency=Seconds(2.0))

    conventions = Conventions(
        port=14265,
        policy=(__name__, "hornet.toml"),
        guarded=True,
        examination={"check_exposed": True},
        proof_of_work={},
        label="HORNET 1 and 2 (IOTA, Shimmer)",
    )

    _options: Mapping[str, OptionValidator] = {
        "generation": must_be("1 or 2", lambda value: type(value) is int and value in INFO),
        "health": boolean,
        "check_exposed": boolean,
        "jwt_file": must_be(
            "an absolute path", lambda value: isinstance(value, str) and value.startswith("/")
        ),
        "peer_id": must_be(
            "the node's peer ID, such as 12D3KooW…",
            lambda value: isinstance(value, str) and value.isascii() and value.isalnum(),
        ),
    }

    def blocks(self, node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
        """Request the ids of the milestones at `heights`. HORNET 2 returns a milestone without its id, so the id is
        read from the next milestone or from the node's info."""
        if node.options.get("generation") == 1:
            responses = yield tuple(get(f"/api/v1/milestones/{height}") for height in heights)
            milestones = (dig(document_of(response), "data") for response in responses)
            return final_blocks((dig(each, "index"), dig(each, "messageId")) for each in milestones)
        paths = (f"/api/core/v2/milestones/by-index/{height + 1}" for height in heights)
        info, *following = yield (get(INFO[2]), *map(get, paths))
        confirmed = dig(document_of(info), "status", "confirmedMilestone")
        previous = (dig(document_of(response), "previousMilestoneId") for response in following)
        latest = dig(confirmed, "index"), dig(confirmed, "milestoneId")
        return final_blocks((*zip(heights, previous, strict=True), latest))

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Probe a HORNET node: request its info, falling back to the API of the other major version. Then request its
        routes and, if the options ask for it, test whether its peer list is public."""
        generation = first = 1 if node.options.get("generation") == 1 else 2
        (response,) = yield (_request(INFO[first]),)
        first_response = response
        if response.status in ABSENT_STATUSES:
            generation = 3 - first
            (response,) = yield (_request(INFO[generation]),)
        if response.status != 200:
            # Report the error for the API version that was tried first, which is most likely the node's own.
            raise Malformed(f"{INFO[first]}: {fields.explain(first_response)}")
        info = fields.parse_object(response.body)
        if generation == 1:
            info = fields.part(info, "data")
        reading = _reading(info, generation)
        paths = []
        if generation == 2:
            paths.append(ROUTES)
        if is_on(node, "check_exposed", default=False):
            paths.append(PEERS[generation])
        responses = yield tuple(replace(_request(path), parallel=True, optional=True) for path in paths)
        by_path = dict(zip(paths, responses, strict=True))
        if ROUTES in by_path:
            reading = replace(reading, features=_with_routes(reading.features, by_path[ROUTES]))
        if not is_on(node, "health", default=True):
            reading = replace(reading, healthy=None)
        peers = by_path.get(PEERS[generation])
        if peers is not None and peers.status == 200:
            reading = replace(reading, exposed=("peers",))
        if generation == first:
            return ProbeResult(reading)
        return ProbeResult(reading, {"generation": generation})


def _request(path: str) -> Question:
    return Question(method="GET", path=path, headers={"Accept": "application/json"})


def _with_routes(features: tuple[str, ...] | None, response: Answer) -> tuple[str, ...] | None:
    """Return `features` plus the API routes listed in the node's `response` to `/api/routes`. Return None (unknown) if
    the node hides its routes, because it may then have any plug-in."""
    if features is None or response.status != 200:
        return None
    try:
        routes = fields.optional_strings(fields.parse_object(response.body), "routes")
    except Malformed:
        return None
    if routes is None:
        return None
    return (*features, *routes)


def _reading(info: Mapping[str, Any], generation: int) -> Reading:
    if generation == 2:
        status = fields.part(info, "status")
        confirmed = fields.part(status, "confirmedMilestone")
        height = fields.integer(confirmed, "index")
        latest = fields.integer(fields.part(status, "latestMilestone"), "index")
        time = fields.optional_integer(confirmed, "timestamp")
        chain = fields.optional_string(fields.part(info, "protocol"), "networkName")
    else:
        status = info
        height = fields.integer(info, "confirmedMilestoneIndex")
        latest = fields.integer(info, "latestMilestoneIndex")
        # HORNET 1 has no timestamp for the confirmed milestone. Use the latest milestone's, which is confirmed a moment
        # later.
        time = fields.optional_integer(info, "latestMilestoneTimestamp")
        chain = fields.optional_string(info, "networkId")
    features = fields.optional_strings(info, "features")
    healthy = status.get("isHealthy")
    return Reading(
        height=height,
        # After a restart, the node's latest milestone can be below its confirmed one, until it hears from the network.
        claimed_tip=max(height, latest),
        chain=chain,
        app=fields.optional_string(info, "name"),
        version=fields.optional_string(info, "version"),
        # 0 or missing: no milestone since the node's snapshot.
        head_time=Instant(float(time)) if time else None,
        features=features and tuple(REMOTE_POW if word.lower() == POW else word for word in features),
        healthy=healthy if isinstance(healthy, bool) else None,
        pruned=fields.optional_integer(status, "pruningIndex"),
    )
