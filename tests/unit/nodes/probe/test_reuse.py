"""A volunteer does not send the same response in each probe."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import replace

import pytest

from nodegate.daemon.clock import SystemClock
from nodegate.model import Answer, Instant, Node, Ownership, Question, Reading, Seconds
from nodegate.nodes.probe.once import probe_once
from nodegate.nodes.probe.reuse import MAX_AGE, MAX_BODY_BYTES, ReusableResponses
from nodegate.nodes.probe.target import subject_of
from nodegate.settings.sections import ProbeSettings
from support import TEST_TIMEOUT
from support.nodes.rebased_pool import still_lab

REQUEST = Question(reuse_key="a")
RESPONSE = Answer(status=200, body=b"", duration=Seconds(0))


@pytest.mark.parametrize(("kind", "calls"), [("beacon", 4), ("bitcoin", 2), ("cometbft", 1)])
async def test_later_probes_need_fewer_calls_and_still_notice_another_chain(kind: str, calls: int) -> None:
    async with still_lab() as lab:
        (server,) = await lab.start(1, kind)
        login = b64encode((server.simulated.login or "").encode()).decode()
        node = Node(
            id="n", url=f"http://{server.host}:{server.port}", kind=kind, ownership=Ownership.THIRD_PARTY
        )
        if (
            kind == "cometbft"
        ):  # these probes learn nothing, so each would take a sample of its state and index
            node = replace(node, options={"first_state": 1, "first_indexed": 1})
        subject = subject_of(node, {})
        target = replace(subject.target, headers={"Authorization": f"Basic {login}"})
        settings = ProbeSettings(timeout=TEST_TIMEOUT)

        async def probe() -> Reading:
            server.requests.clear()
            found = await probe_once(
                subject.adapter, node, settings, SystemClock(), target=target, reusable=subject.reusable
            )
            assert found.reading is not None, found
            return found.reading

        first = await probe()
        assert await probe() == first
        assert server.requests.total() == calls
        await lab.fault(server.id, "wrong-chain")
        assert (await probe()).chain != first.chain


@pytest.mark.parametrize(
    ("now", "has_failed", "kept"), [(1, False, RESPONSE), (1, True, None), (MAX_AGE, False, None)]
)
def test_a_response_lasts_until_it_is_old_or_a_probe_fails(now, has_failed, kept) -> None:
    responses = ReusableResponses()
    responses.expire(Instant(0), has_failed=False)
    responses.add(REQUEST, RESPONSE)
    responses.expire(now, has_failed=has_failed)
    assert responses.get(REQUEST) == kept
    assert responses.get(replace(REQUEST, reuse_key="b")) is None


@pytest.mark.parametrize("change", [{"status": 503}, {"body": bytes(MAX_BODY_BYTES + 1)}])
def test_an_error_or_a_large_response_is_not_kept(change) -> None:
    responses = ReusableResponses()
    responses.add(REQUEST, replace(RESPONSE, **change))
    assert responses.get(REQUEST) is None
