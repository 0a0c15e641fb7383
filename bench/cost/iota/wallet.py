"""The calls of IOTA's wallet, and results of realistic sizes.

The calls follow the queries of the wallet and the TypeScript SDK. The sizes follow the node's OpenRPC schema for a network of
100 validators; they are not recorded from the mainnet."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from random import Random

VALIDATORS = 100
COIN = "0x2::iota::IOTA"
OWNER_PREFIX = "0xbe9c"

Call = tuple[str, ...]
"""A method, and its arguments."""

_random = Random(0)


def _bytes(count: int) -> str:
    return base64.b64encode(_random.randbytes(count)).decode()


def _id() -> str:
    return "0x" + _random.randbytes(32).hex()


def _amount() -> str:
    return str(_random.getrandbits(56))


def _validator(number: int) -> dict[str, object]:
    host = f"validator-{number}.example.org"
    keys = {"authorityPubkey": 96, "networkPubkey": 32, "protocolPubkey": 32, "proofOfPossession": 48}
    addresses = ("netAddress", "p2pAddress", "primaryAddress")
    amounts = (
        "nextEpochStake", "stakingPoolIotaBalance", "rewardsPool", "poolTokenBalance", "pendingStake",
        "pendingTotalIotaWithdraw", "pendingPoolTokenWithdraw",
    )  # fmt: skip
    counts = (
        "votingPower", "gasPrice", "commissionRate", "nextEpochGasPrice", "nextEpochCommissionRate", "exchangeRatesSize",
        "stakingPoolActivationEpoch",
    )  # fmt: skip
    current = {f"{name}Bytes": _bytes(size) for name, size in keys.items()}
    current |= dict.fromkeys(addresses, f"/dns/{host}/udp/8084")
    return {
        "name": f"Validator {number}",
        "description": _bytes(75),
        "imageUrl": f"https://{host}/logo.png",
        "projectUrl": f"https://{host}",
        "stakingPoolDeactivationEpoch": None,
        **current,
        **{f"nextEpoch{name[0].upper()}{name[1:]}": None for name in current},
        **{name: _id() for name in ("iotaAddress", "operationCapId", "stakingPoolId", "exchangeRatesId")},
        **{name: _amount() for name in amounts},
        **dict.fromkeys(counts, "1000"),
    }


def _page(*items: object) -> dict[str, object]:
    return {"data": items, "nextCursor": None, "hasNextPage": False}


def _encoded(results: Mapping[str, object]) -> dict[str, bytes]:
    return {method: json.dumps(result, separators=(",", ":")).encode() for method, result in results.items()}


SHARED = _encoded(
    {
        "iota_getProtocolConfig": {
            "attributes": {f"max_size_of_item_{n}": {"u64": str(64 * n)} for n in range(330)}
        },
        "iotax_getLatestIotaSystemStateV2": {
            "V2": {"activeValidators": list(map(_validator, range(VALIDATORS)))}
        },
        "iotax_getValidatorsApy": {
            "apys": [{"address": _id(), "apy": _random.random()} for _ in range(VALIDATORS)]
        },
        "iotax_getReferenceGasPrice": "1000",
        "iotax_getCoinMetadata": {"decimals": 9, "symbol": "IOTA", "description": _bytes(90), "id": _id()},
        "iota_getNormalizedMoveFunction": {
            "visibility": "Public",
            "isEntry": True,
            "parameters": ["Address"] * 20,
        },
    }
)
"""The results that are the same for all wallets, by method."""

_OWN = _encoded(
    {
        "iotax_getAllBalances": [{"coinType": COIN, "totalBalance": _amount(), "owner": "OWNER"}],
        "iotax_getStakes": [
            {"validatorAddress": _id(), "stakes": [{"stakedIotaId": _id(), "owner": "OWNER"}]}
        ],
        "iotax_getOwnedObjects": _page(
            *({"objectId": _id(), "content": _bytes(400), "owner": "OWNER"} for _ in range(8))
        ),
        "iotax_getCoins": _page(
            *({"coinObjectId": _id(), "digest": _bytes(32), "owner": "OWNER"} for _ in range(2))
        ),
    }
)
"""Each names its owner, so that another wallet's result is noticed."""


def result_of(call: Call) -> bytes | None:
    """None for a call that no wallet makes, such as a probe's."""
    method, *arguments = call
    if method in _OWN and arguments[0].startswith(OWNER_PREFIX):
        return _OWN[method].replace(b"OWNER", arguments[0].encode())
    return SHARED.get(method)


def visit(number: int) -> list[Call]:
    """A user opens the wallet, lets it refresh three times, looks at the staking page and prepares a transaction."""
    owner = f"{OWNER_PREFIX}{number:060x}"
    system_state: list[Call] = [("iota_getProtocolConfig",), ("iotax_getLatestIotaSystemStateV2",)]
    refresh: list[Call] = [("iotax_getAllBalances", owner), ("iotax_getStakes", owner)]
    return [
        *system_state,
        *refresh,
        ("iotax_getCoinMetadata", COIN),
        ("iotax_getOwnedObjects", owner),
        *refresh * 3,
        *system_state,
        ("iotax_getValidatorsApy",),
        ("iota_getNormalizedMoveFunction", "0x3", "iota_system", "request_add_stake"),
        ("iotax_getReferenceGasPrice",),
        ("iotax_getCoins", owner),
    ]
