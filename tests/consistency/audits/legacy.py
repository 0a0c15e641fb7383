"""HORNET and IRI. Each has one node software, which clients search for old and unknown data."""

from __future__ import annotations

from collections.abc import Coroutine, Mapping, Sequence
from random import Random
from typing import Any

from consistency.audits.kind import Edit, Request
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import HEADERS, IriWorkload
from consistency.lab.workload import LabWorkload
from consistency.volunteers.iota_lies import FORGED_TRYTES
from consistency.volunteers.workload import FORGED
from consistency.workload import Run
from nodegate.lab.hornet.blocks import Block, TaggedData
from nodegate.lab.server import NodeServer
from nodegate.model import Instant


class _Legacy(LabWorkload):
    honest_software = ("whole", "pruned")
    forgeries = ("known",)
    searches = ("old",)
    anchors = heights = ()

    def __init__(self, run: Run, software: Mapping[str, str]) -> None:
        super().__init__(run)
        self._software = software

    async def start_nodes(self) -> Sequence[NodeServer]:
        for name, software in self._software.items():
            await self.lab.add(self.kind, name=name)
            if software == "pruned":
                await self.lab.fault(name, self.pruning, milestones=self.history_blocks // 2)
        return self.lab.nodes

    def background(self) -> Sequence[Coroutine[object, object, None]]:
        return ()

    def habits(self, node: str) -> Edit:
        return lambda _, result: result


class AuditedHornet(_Legacy, HornetWorkload):
    def forge(self, call: Any, result: Any) -> Any:
        return result | {"nonce": FORGED} if "nonce" in result else result

    def known(self, random: Random) -> Request:
        block = Block(parents=(bytes(32),), payload=TaggedData(data=random.randbytes(16)), nonce=1)
        return Request(
            path=f"/api/core/v2/blocks/{self.network.store(block, Instant(self.lab.now() - 10), '')}"
        )

    def old(self, random: Random) -> Request:
        accept = random.choice(("application/json", "application/vnd.iota.serializer-v1"))
        path = f"/api/core/v2/milestones/by-index/{self.height - random.randrange(self.history_blocks)}"
        return Request(path=path, headers={"Accept": accept})


class AuditedIri(_Legacy, IriWorkload):
    honest_software = ("whole",)  # the lab cannot prune an IRI node

    def forge(self, call: Any, result: Any) -> Any:
        return result | {
            "trytes": [FORGED_TRYTES + each[len(FORGED_TRYTES) :] for each in result.get("trytes", ())]
        }

    def known(self, random: Random) -> Request:
        return self._trytes(random, self.history_blocks // 4)

    def old(self, random: Random) -> Request:
        return self._trytes(random, self.history_blocks - 1)

    def _trytes(self, random: Random, depth: int) -> Request:
        hashes = [self.chain.hash_of(self.first_height - random.randint(1, depth)) for _ in range(4)]
        return Request({"command": "getTrytes", "hashes": hashes}, headers=HEADERS)
