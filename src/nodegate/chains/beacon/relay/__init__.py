"""Routes beacon validators' requests. Registrations, such as fee recipients, go to all nodes. A request to build a
block goes to a node that has just been sent the proposer's fee recipient.

The policy marks these methods with `registrations = true`."""

from __future__ import annotations

import re
import time
from functools import partial

from nodegate.chains.beacon.registrations.formats import TOPICS
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.chains.beacon.relay.proposals import Proposal
from nodegate.chains.beacon.relay.registrations import Registrar
from nodegate.haproxy.contract.decision import Decision, Route
from nodegate.relay.parts import RelayPart, Services
from nodegate.relay.requests.dispatch import at_chosen_nodes
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.lane import Lane
from nodegate.relay.requests.sending.sender import Sender, heights_of

_BLOCK_ROUTE = re.compile(r"/eth/v[0-9]+/validator/(?:blinded_)?blocks/([0-9]{1,19})")
_TOPIC_OF_PATH = {topic.path: topic for topic in TOPICS}


class Part(RelayPart):
    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._store = RegistrationStore(services.paths.directory.parent)
        self._registrar = Registrar(self._store)
        self.routes = {Route.VALIDATOR: partial(at_chosen_nodes, self._handle)}

    async def close(self) -> None:
        await self._registrar.close()
        await self._store.close()

    async def _handle(self, sender: Sender, decision: Decision, body: bytes) -> HttpResponse | None:
        """Serve a registration or a block request; return None for any other path. Raises RelayRefusal and
        OverBudget."""
        request = sender.request
        lane = Lane(self.services.lanes, sender, decision)
        scope = partial(Scope, sender.pool, now=time.time(), head=heights_of(request).head)
        path = request.path.removesuffix("/")
        if request.method == "POST" and (topic := _TOPIC_OF_PATH.get(path)):
            response = await self._registrar.register(lane, scope(topic), request.content_type, body)
        elif request.method == "GET" and (match := _BLOCK_ROUTE.fullmatch(path)):
            response = await Proposal(lane, self._store, scope, int(match[1]), request.raw_path).produce()
        else:
            return None
        lane.settle()
        return response
