"""Remembered results are those that each source would give."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.cache.calls import MethodRules
from nodegate.relay.cache.coverage import Coverage
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.state import PoolState, Source

HEIGHTS = st.integers(0, 8)
SOURCES = st.fixed_dictionaries(
    {
        "last_block": HEIGHTS,
        "first_block": HEIGHTS,
        "first_receipt": HEIGHTS,
        "first_logs": HEIGHTS | st.none(),
        "first_state": HEIGHTS | st.none(),
    }
)


@given(st.dictionaries(st.sampled_from("abc"), SOURCES))
def test_coverage_agrees_with_each_source(sources: dict[str, dict]) -> None:
    state = PoolState(
        kind="evm",
        identity="a",
        finalized=None,
        methods={},
        state_methods=frozenset({"eth_call"}),
        rules={"commit": MethodRules(depth=1)},
        sources={node: Source(label=node, server=node, **fields) for node, fields in sources.items()},
    )
    coverage = Coverage(state)
    spans = [Span(first, last) for first in range(10) for last in range(first, 10)]
    for method in ("eth_call", "eth_getLogs", "eth_getBlockReceipts", "commit", "block"):
        for span in spans:
            assert coverage.sources(method, span) == {
                node for node in sources if state.has_data(node, method, span)
            }
