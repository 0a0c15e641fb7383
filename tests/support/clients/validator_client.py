"""A simulated validator client for the lab's beacon nodes.

It is the least forgiving client: like Lodestar it repeats its registrations only once per epoch, and it never retries a request.
"""

from __future__ import annotations

from typing import Any

from aiohttp import ClientError, ClientSession

from nodegate.lab.beacon.validators import FORK, PROPOSERS, SLOTS_PER_EPOCH


class RequestFailed(Exception):
    pass


def fee_recipient(index: int, epoch: int) -> str:
    """Each validator has another recipient in each epoch, so that an outdated registration shows."""
    return f"0x{epoch:020x}{index + 1:020x}"


class ValidatorClient:
    """Has the keys of all proposers. Slots advance when the test says so, not with the clock."""

    def __init__(self, session: ClientSession, url: str) -> None:
        self._session = session
        self._url = url
        self.failures: dict[int, str] = {}
        """The error of each slot in which a request failed."""

    async def run_slot(self, slot: int) -> None:
        """Propose a block and attest. The first slot of an epoch also registers and fetches the duties."""
        try:
            if slot % SLOTS_PER_EPOCH == 0:
                await self._start_epoch(slot // SLOTS_PER_EPOCH)
            produced = await self._request(f"/eth/v3/validator/blocks/{slot}?randao_reveal=0xc0")
            await self._request("/eth/v2/beacon/blocks", {"signed_block": {"message": produced["block"]}})
            vote = await self._request(f"/eth/v1/validator/attestation_data?slot={slot}&committee_index=0")
            await self._request("/eth/v2/beacon/pool/attestations", [{"data": vote}])
        except (RequestFailed, ClientError) as error:
            self.failures[slot] = str(error)

    async def _start_epoch(self, epoch: int) -> None:
        preparations = [
            {"validator_index": str(index), "fee_recipient": fee_recipient(index, epoch)}
            for index in range(PROPOSERS)
        ]
        await self._request("/eth/v1/validator/prepare_beacon_proposer", preparations)
        await self._request(f"/eth/v1/validator/duties/proposer/{epoch}")

    async def _request(self, path: str, body: object = None) -> Any:
        """GET the path and return its `data`, or POST the body. Raises RequestFailed or ClientError."""
        method = "GET" if body is None else "POST"
        headers = {"Eth-Consensus-Version": FORK}
        async with self._session.request(method, self._url + path, json=body, headers=headers) as response:
            text = await response.text()
            if response.status != 200:
                raise RequestFailed(f"{method} {path}: {response.status} {text}")
            return (await response.json())["data"] if body is None else None
