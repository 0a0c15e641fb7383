"""Routes beacon validators' requests. Registrations, such as fee recipients, go to all nodes. A request to build a
block goes to a node that has just been sent the proposer's fee recipient."""

from __future__ import annotations

import re
import time
from functools import partial
from pathlib import Path

from nodegate.haproxy.contract.decision import Decision
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.sending.chosen_nodes import Lanes
from nodegate.relay.requests.sending.sender import Sender, heights_of
from nodegate.relay.requests.validators.lane import Lane
from nodegate.relay.requests.validators.proposals import Proposal
from nodegate.relay.requests.validators.registrations import Registrar
from nodegate.relay.validators.formats import TOPICS
from nodegate.relay.validators.store import RegistrationStore, Scope

_BLOCK_ROUTE = re.compile(r"/eth/v[0-9]+/validator/(?:blinded_)?blocks/([0-9]{1,19})")
_TOPIC_OF_PATH = {topic.path: topic for topic in TOPICS}


class ValidatorRequests:
    def __init__(self, state_directory: Path, lanes: Lanes) -> None:
        self._store = RegistrationStore(state_directory)
        self._registrar = Registrar(self._store)
        self._lanes = lanes

    async def close(self) -> None:
        await self._registrar.close()
        await self._store.close()

    async def handle(self, sender: Sender, decision: Decision, body: bytes) -> HttpResponse | None:
        """Serve a registration or a block request; return None for any other path. Raises RelayRefusal and
        OverBudget."""
        request = sender.request
        lane = Lane(self._lanes, sender, decision)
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
