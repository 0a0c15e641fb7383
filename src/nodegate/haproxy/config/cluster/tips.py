"""The gateways of a cluster exchange each pool's *tip*: the newest block that a gateway has seen, and the node that has
it.

If a node returns `null` for a block or receipt, HAProxy retries on a node that is known to be ahead. But a client may
learn of a block through another gateway, long before this gateway's next probe finds it. So each gateway writes its tip
to a replicated stick table, and reads the others' tips when it handles such a call. `guard/chain/tip.zig` has the
columns.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.counters import TRACK_TIP
from nodegate.haproxy.config.firewall.sharing import TIP_COLUMNS, TIPS, key_suffix
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, UPGRADE_LANE


def are_exchanged(gateway: GatewaySpec, pool: str, lane: str) -> bool:
    has_lookups = gateway.guarded.of(pool) is not None and not gateway.traffic_of(pool).grpc
    has_peers = gateway.forwards and bool(gateway.guarded.sharing.others)
    return has_lookups and has_peers and lane not in {HISTORY_LANE, UPGRADE_LANE}


def publishing_lines(gateway: GatewaySpec, phase: str, *when: str) -> Iterator[Words]:
    """Yield the rules that publish the pool's newest block to the other gateways, if it has changed. They must follow
    the rules from which the guard learns of blocks.

    - `phase`: HAProxy's rule set, such as `http-response`.
    """
    is_new = if_found(Var.NEW_TIP)
    # After a reload, the old worker has no connection to its peers, so it leaves publishing to the new worker.
    is_connected = ("!", *cond("stopping"))
    yield words(
        phase, f"set-var({Var.NEW_TIP})", f"var({Var.POOL}),nodegate_new_tip", "if", *when, *is_connected
    )
    yield words(phase, f"track-sc{TRACK_TIP}", _key(gateway.guarded.sharing.me), "table", TIPS, "if", *is_new)
    for column in range(TIP_COLUMNS):
        value = f"var({Var.NEW_TIP}),word({column + 1},|)"
        yield words(phase, f"sc-set-gpt({column},{TRACK_TIP})", value, "if", *is_new)


def merging_lines(gateway: GatewaySpec, *phase: str) -> Iterator[Words]:
    """Yield the rules that pass the other gateways' newest blocks to the guard, if the request asks for something that
    a lagging node may lack, such as a receipt. If the result is empty, the guard then knows which node is ahead for a
    retry.

    - `phase`: the words that name HAProxy's rule set.
    """
    is_lookup = if_found(Var.LOOKUPS)
    for other in gateway.guarded.sharing.others:
        columns = (f"%[{_key(other.name)},table_gpt({column},{TIPS})]" for column in range(TIP_COLUMNS))
        text = "|".join((f"%[var({Var.POOL})]", *columns))
        yield words(*phase, f"set-var-fmt({Var.PEER_TIP})", text, "if", *is_lookup)
        merge = f"var({Var.PEER_TIP}),nodegate_merge_tip"
        yield words(*phase, f"set-var({Var.STORED})", merge, "if", *is_lookup)


def _key(gateway_name: str) -> str:
    return f"var({Var.POOL}),concat({key_suffix(gateway_name)})"
