"""Kind `rebased-graphql`: IOTA Rebased's GraphQL service, backed by an indexer. Errors fail the probe, even with
data."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from nodegate.chains.rebased import CHAIN_NAMES, PEERS
from nodegate.chains.rebased.checkpoints import checkpoints_report
from nodegate.errors import Malformed
from nodegate.kinds import fields
from nodegate.kinds.adapter import Conversation, KindAdapter, ProbeResult
from nodegate.kinds.documents import dig, document_of
from nodegate.kinds.jsonrpc import HEADERS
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

_QUERY: Final = "{chainIdentifier checkpoint{sequenceNumber timestamp epoch{epochId}} checkpoints(first:1){nodes{sequenceNumber}}}"
"""The probe's query. It asks for the oldest checkpoint instead of `availableRange`, which is only the short window of
consistent reads, however much history the indexer keeps."""

_RESPONSES = Responses(
    content_types=("application/json", "application/graphql-response+json"), headers=("x-iota-*",)
)


class RebasedGraphql(KindAdapter):
    kind = "rebased-graphql"
    traffic = Traffic(responses=_RESPONSES, affinity=True)
    # An indexer writes a checkpoint a few seconds after it was made.
    criteria = Criteria(
        unit="checkpoint",
        max_lag=100,
        max_latency=Seconds(2.0),
        max_head_age=Seconds(60.0),
        chain_names=CHAIN_NAMES,
    )

    conventions = Conventions(
        port=8000,
        headers={"Content-Type": "application/json"},
        policy=(__name__, "rebased_graphql.toml"),
        guarded=True,
        label="IOTA Rebased (GraphQL)",
        peers=PEERS,
    )

    def blocks(self, node: Node, heights: Sequence[int]) -> Conversation[BlockReport]:
        fields = " ".join(f"c{each}:checkpoint(id:{{sequenceNumber:{each}}}){{digest}}" for each in heights)
        (response,) = yield (Question(headers=HEADERS, body=json.dumps({"query": f"{{{fields}}}"}).encode()),)
        document = document_of(response)
        return checkpoints_report(
            (height, dig(document, "data", f"c{height}", "digest")) for height in heights
        )

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        body = json.dumps({"query": _QUERY}).encode()
        (response,) = yield (Question(headers={"Content-Type": "application/json"}, body=body),)
        data = _data(response)
        checkpoint = fields.part(data, "checkpoint")
        oldest = dig(data, "checkpoints", "nodes")
        first = oldest[0] if isinstance(oldest, list) and oldest else None
        epoch = checkpoint.get("epoch")
        reading = Reading(
            height=fields.integer(checkpoint, "sequenceNumber"),
            head_time=_time(fields.text(checkpoint, "timestamp")),
            chain=fields.optional_string(data, "chainIdentifier"),
            epoch=fields.optional_integer(epoch, "epochId") if isinstance(epoch, dict) else None,
            pruned=max(0, fields.integer(first, "sequenceNumber") - 1) if isinstance(first, dict) else None,
        )
        return ProbeResult(reading)


def _data(response: Answer) -> Mapping[str, Any]:
    """The `data` of a response. Raises Malformed with the service's error message."""
    if response.status != 200:
        raise Malformed(f"status {response.status}, body {fields.quote(response.body)}")
    document = fields.parse_object(response.body)
    if errors := document.get("errors"):
        first = errors[0] if isinstance(errors, list) else errors
        message = dig(first, "message")
        if not isinstance(message, str):
            raise Malformed("error without a message")
        raise Malformed(f"error {fields.quote(message)}")
    return fields.part(document, "data")


def _time(timestamp: str) -> Instant:
    try:
        return Instant(datetime.fromisoformat(timestamp).timestamp())
    except (ValueError, OverflowError) as error:
        raise Malformed(f"timestamp is {fields.quote(timestamp, 40)}, not a time") from error
