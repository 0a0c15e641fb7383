"""Kind `counter`: a node whose chain is a number. `GET /status` returns `{"height": 7, "network": "test"}`.

An adapter does no I/O: it builds probe requests and parses their responses."""

from __future__ import annotations

import json

from nodegate.errors import Malformed
from nodegate.model import Answer, Criteria, Node, Question, Reading, Traffic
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
