"""Documents that pass between processes of different versions: from a daemon to its relay, and between gateways."""

from __future__ import annotations

import msgspec

from nodegate.daemon.cluster.shared_probes import ProbeReport, SharedObservation, report_json
from nodegate.model import Instant, Observation, Reading, Seconds
from nodegate.model.holdings import Holdings
from nodegate.relay.cache.state import PoolState, Source
from nodegate.relay.members import Members

FIRST_RECEIPT = 500
OBSERVATION = Observation(
    node_id="far",
    at=Instant(-1.0),
    duration=Seconds(0.5),
    latency=Seconds(0.25),
    round_trip=Seconds(0.125),
    outcome=Reading(height=1000, has_state_index=False, final_slash=True, websocket_final_slash=True),
)


def samples() -> dict[str, str]:
    """Each document as its writer encodes it. The fields have values that nodes on the loopback do not cause."""
    members = Members(
        servers={"near": "near", "far": "far"},
        holdings={"near": Holdings(blocks=1), "far": Holdings(blocks=0)},
        distant=frozenset({"far"}),
    )
    source = Source(label="near@0", server="near", last_block=1000, first_receipt=FIRST_RECEIPT)
    cached_pool = PoolState(kind="evm", identity="0", finalized=None, methods={}, sources={"near": source})
    report = ProbeReport(cursor="1", observations=(SharedObservation("0", OBSERVATION),))
    return {
        "members": msgspec.json.encode({"main": members}).decode(),
        "cached pool": msgspec.json.encode(cached_pool).decode(),
        "probe report": report_json(report).decode(),
    }
