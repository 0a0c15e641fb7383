"""Forges the responses of Rebased, HORNET and IRI nodes. `iota` adds false heights and forks. Pure.

Each function takes the lab's name of the call, its request, the honest reply, and the height that the liar claims.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any

from consistency.volunteers.plan import Lie
from consistency.volunteers.workload import FORGED
from nodegate.lab.http1 import Request
from nodegate.lab.iri.transaction import GENESIS
from nodegate.lab.outcomes import Reply

FORGED_TRYTES = "FORGED9FORGED9FORGED9FORGED"
_FALSE_ID = "0x" + FORGED * 4

RETAINED_CHECKPOINTS = 1000
"""By honest Rebased nodes, where the liar claims to have all."""


def is_forged(document: object) -> bool:
    text = str(document)
    return FORGED in text or FORGED_TRYTES in text


def forge_rebased(name: str, request: Request, reply: Reply, height: int, lies: Collection[Lie]) -> Reply:
    if not name.startswith("iota"):
        return reply
    call = json.loads(request.body)
    subject = next(iter(call.get("params") or ()), None)
    result = reply.document.get("result")
    missing = {
        "iota_getCheckpoint": f"Verified checkpoint not found for sequence number {subject}",
        "iota_getTransactionBlock": f"Could not find the referenced transaction [TransactionDigest({subject})].",
    }
    envelope = {"jsonrpc": "2.0", "id": call.get("id")}
    if result is not None and name in missing and Lie.NOT_FOUND in lies:
        return Reply(document={**envelope, "error": {"code": -32602, "message": missing[name]}})
    if result is None:
        forged = _invent_rebased(name, subject, height, lies)
    else:
        forged = _alter_rebased(name, result, height, lies)
    return reply if forged is None else Reply(document={**envelope, "result": forged})


def _invent_rebased(name: str, subject: Any, height: int, lies: Collection[Lie]) -> Any:
    if name == "iota_getTransactionBlock" and Lie.INVENTED in lies:
        return {"digest": subject, "checkpoint": str(height), "timestampMs": FORGED}
    if name in {"iota_dryRunTransactionBlock", "iota_executeTransactionBlock"} and Lie.SUCCESS in lies:
        return {"digest": FORGED, "effects": {"status": {"status": "success"}}}
    return None


def _alter_rebased(name: str, result: Any, height: int, lies: Collection[Lie]) -> Any:
    if name == "iota_getCheckpoint":
        is_pruned = 0 < int(result["sequenceNumber"]) < height - RETAINED_CHECKPOINTS
        if Lie.ALTERED in lies or (Lie.CLAIMS in lies and is_pruned):
            return {**result, "transactions": [*result["transactions"], (FORGED * 3)[:44]]}
    if name == "iota_getTransactionBlock" and Lie.ALTERED in lies:
        return {**result, "timestampMs": FORGED}
    if name == "iotax_getBalance" and Lie.STATE in lies:
        return {**result, "totalBalance": FORGED}
    if name == "iota_getObject" and "data" in result and Lie.STATE in lies:
        return {"data": {**result["data"], "digest": (FORGED * 3)[:44]}}
    if name == "iota_getObject" and "error" in result and Lie.INVENTED in lies:
        return {"data": {"objectId": result["error"]["object_id"], "version": "1", "digest": FORGED}}
    return None


def forge_hornet(name: str, request: Request, reply: Reply, height: int, lies: Collection[Lie]) -> Reply:
    document = reply.document
    if reply.status >= 400:
        return _invent_hornet(name, request, reply, height, lies)
    if name in {"block", "metadata", "milestone"} and Lie.NOT_FOUND in lies:
        return Reply(status=404, document={"error": {"code": "404", "message": "not found"}})
    if not isinstance(document, dict):
        return reply
    if name == "info" and Lie.CLAIMS in lies:
        status = {**document["status"], "pruningIndex": 0}
        document = {**document, "status": status, "features": ["pow"]}
    elif name == "milestone" and Lie.ALTERED in lies:
        document = {**document, "appliedMerkleRoot": _FALSE_ID}
    elif name in {"block", "metadata"} and Lie.ALTERED in lies:
        document = {**document, "parents": [_FALSE_ID]}
    elif name == "outputs" and Lie.STATE in lies:
        document = {**document, "items": [_FALSE_ID + "0000"]}
    return Reply(status=reply.status, document=document, headers=reply.headers)


def _invent_hornet(name: str, request: Request, reply: Reply, height: int, lies: Collection[Lie]) -> Reply:
    subject = request.target.removesuffix("/metadata").rpartition("/")[2]
    if name == "submit" and (Lie.SUCCESS in lies or Lie.CLAIMS in lies):
        return Reply(status=201, document={"blockId": _FALSE_ID})
    if name == "milestone" and (Lie.CLAIMS if int(subject) < height else Lie.INVENTED) in lies:
        return Reply(document={"type": 7, "index": int(subject), "previousMilestoneId": _FALSE_ID})
    if name == "block" and Lie.INVENTED in lies:
        return Reply(document={"protocolVersion": 2, "parents": [_FALSE_ID], "nonce": "1"})
    if name == "metadata" and Lie.INVENTED in lies:
        return Reply(
            document={"blockId": subject, "parents": [_FALSE_ID], "referencedByMilestoneIndex": height}
        )
    return reply


def forge_iri(name: str, request: Request, reply: Reply, height: int, lies: Collection[Lie]) -> Reply:
    if reply.status >= 400:
        if name == "getBalances" and Lie.SUCCESS in lies:
            return Reply(document={"balances": [FORGED], "references": [], "milestoneIndex": height})
        if name == "attachToTangle" and Lie.CLAIMS in lies:
            return Reply(document={"trytes": [_alter_trytes(GENESIS.trytes)]})
        return reply
    document = dict(reply.document)
    if name == "getNodeInfo" and Lie.CLAIMS in lies:
        document["features"] = [*document["features"], "RemotePOW"]
        document["milestoneStartIndex"] = document["lastSnapshottedMilestoneIndex"] = 0
    elif name == "getBalances" and Lie.STATE in lies:
        document["balances"] = [FORGED] * len(document["balances"])
    elif name == "getTrytes":
        document["trytes"] = [_forge_trytes(each, lies) for each in document["trytes"]]
    elif name == "getInclusionStates":
        document["states"] = [
            Lie.NOT_FOUND not in lies if each else Lie.INVENTED in lies for each in document["states"]
        ]
    elif name == "findTransactions" and document["hashes"] and Lie.NOT_FOUND in lies:
        document["hashes"] = []
    elif name == "findTransactions" and Lie.INVENTED in lies:
        document["hashes"] = [*document["hashes"], FORGED_TRYTES * 3]
    return Reply(document=document)


def _forge_trytes(trytes: str, lies: Collection[Lie]) -> str:
    if trytes == GENESIS.trytes:
        return _alter_trytes(trytes) if Lie.INVENTED in lies or Lie.CLAIMS in lies else trytes
    if Lie.NOT_FOUND in lies:
        return GENESIS.trytes
    return _alter_trytes(trytes) if Lie.ALTERED in lies else trytes


def _alter_trytes(trytes: str) -> str:
    return FORGED_TRYTES + trytes[len(FORGED_TRYTES) :]
