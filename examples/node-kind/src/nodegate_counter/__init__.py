"""Kind `counter`: a node whose chain is a number. `GET /status` returns `{"height": 7, "network": "test"}`, and
`GET /hashes/7` the hash of that block.

An adapter does no I/O: it builds probe requests and parses their responses."""

from __future__ import annotations

import json
from collections.abc import Generator, Sequence

from nodegate.errors import Malformed
from nodegate.model import Answer, BlockReport, Criteria, Node, Question, Reading, Traffic
from nodegate.ports import Conventions


class Counter:
    """The adapter. nodegate creates one, without arguments, and uses it for all nodes of the kind."""

    kind = "counter"

    # How requests name their method. Plain HTTP has no such name, so only GET is retried on another node.
    traffic = Traffic()

    # Health criteria, unless the pool's settings override them.
    criteria = Criteria(max_lag=2)

    # Optional defaults: the port for a host given without one, and the firewall policy, which `guarded` makes
    # active by default.
    conventions = Conventions(port=7000, policy=("nodegate_counter", "policy.toml"), guarded=True)

    def faults(self, node: Node) -> tuple[str, ...]:
        """Validate the node's options; this kind has none."""
        return tuple(f"{name}: there is no such option" for name in node.options)

    def ask(self, node: Node, answers: tuple[Answer, ...]) -> tuple[Question, ...]:
        """Return the next probe requests: one at first, and none once its response has arrived."""
        return () if answers else (Question(method="GET", path="/status"),)

    def read(self, node: Node, answers: tuple[Answer, ...]) -> Reading:
        """Parse the response. Raises Malformed, with a message for operators, if it is invalid."""
        try:
            status = json.loads(answers[0].body)
            height, network = status["height"], status["network"]
        except (ValueError, KeyError, TypeError) as error:
            raise Malformed(f"/status is not a counter's response: {error!r}") from error
        if not isinstance(height, int) or not isinstance(network, str):
            raise Malformed("/status: height must be a number and network a string")
        return Reading(height=height, chain=network)

    def blocks(
        self, node: Node, heights: Sequence[int]
    ) -> Generator[tuple[Question, ...], tuple[Answer, ...], BlockReport]:
        """Optional, for fork detection: yield requests, and return the hashes that the node has at `heights`."""
        responses = yield tuple(Question(method="GET", path=f"/hashes/{height}") for height in heights)
        hashes = {
            height: response.body.decode()
            for height, response in zip(heights, responses, strict=True)
            if response.status == 200 and response.body.isalnum()
        }
        return BlockReport(hashes=hashes)
