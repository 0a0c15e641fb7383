"""gRPC calls that HAProxy cannot carry alone: gRPC-Web from browsers, and long-lived streams."""

from __future__ import annotations

import time
from collections.abc import Mapping

from nodegate.chains.rebased_grpc.relay.proxy import GrpcProxy
from nodegate.chains.rebased_grpc.relay.whereabouts import Whereabouts
from nodegate.haproxy.contract.headers import GRPC
from nodegate.relay.parts import RelayPart, Services, StreamEndpoint


class Part(RelayPart):
    def __init__(self, services: Services) -> None:
        super().__init__(services)
        whereabouts = Whereabouts(services.nodes, services.guards.members.of, time.monotonic)
        self._proxy = GrpcProxy(services.paths, services.budget, whereabouts, services.lanes)

    def stream_for(self, headers: Mapping[str, str]) -> StreamEndpoint | None:
        return self._proxy.handle if GRPC in headers else None

    def stop(self) -> None:
        self._proxy.end_streams()

    async def close(self) -> None:
        self._proxy.close()
