"""The chains' parts of the relay, without a relay around them."""

from __future__ import annotations

import json

from nodegate.chains.evm import relay as evm
from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import result_response, to_bytes
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.parts import Services
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.results.pools import Pools
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.subscriptions.calls import SubscriptionCalls
from nodegate.relay.subscriptions.declared import DeclaredSubscriptions
from nodegate.relay.subscriptions.relayed import Limits


class EvmCalls(SubscriptionCalls):
    """EVM's subscription and filter methods. `follower` returns what stands for a pool's nodes."""

    def __init__(self, follower, budget: MemoryBudget, paths: Paths) -> None:
        class Part(evm.Part):
            _follower = staticmethod(follower)

        services = Services(
            paths=paths,
            budget=budget,
            guards=Pools(paths),
            gateway=Client(paths.calls_socket),
            nodes=Nodes(paths.evidence_socket),
            lanes=Lanes(paths.reads_socket),
            limits=Limits(budget),
        )
        self.part = Part(services)
        self.filters = self.part._filters
        self.close = self.part.close
        super().__init__(self.part.methods, DeclaredSubscriptions(paths.reads_socket, services.limits))

    def forget(self, connection) -> None:
        connection.dropped = True
        self.part.forget(connection)


async def echo(body: bytes) -> HttpResponse:
    """Respond to a call with its method and parameters."""
    call = json.loads(body)
    result = result_response("1", to_bytes([call["method"], *call["params"]]))
    return HttpResponse(status=200, headers={}, body=result)
