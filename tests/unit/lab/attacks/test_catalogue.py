"""The catalogue of attacks: each has teeth for a bare node, and none passes the shipped policy."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from nodegate.errors import Malformed
from nodegate.kinds.policies import load_policy
from nodegate.lab.attacks.catalogue import ATTACKS, Attack, AttackTarget, Script
from nodegate.lab.http1 import Request
from nodegate.lab.iri.gson import request_map
from nodegate.lab.iri.tangle import OLD_REFERENCE
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request

Read = Callable[..., Any]
AIM = AttackTarget(host="127.0.0.1:14265", reference="UNLISTED9".ljust(81, "9"))
POLICY = load_policy("iri").policy
BY_NAME = {attack.name: attack for attack in ATTACKS}
STALL = "getTransactionsToApprove"


def allowed(request: Request) -> bool:
    """Whether the shipped policy lets it through to a node."""
    verdict = validate_request(
        POLICY,
        GuardRequest(
            method=request.method,
            target=request.target.encode(),
            headers=[(name, value.encode("latin-1")) for name, value in request.headers.items()],
            body=request.body,
        ),
    )
    return verdict.allowed


def command(request: Request) -> object:
    """The command that a node's lenient parser sees, None when it cannot read the body."""
    try:
        params = request_map(request.body.decode("utf-8", "replace"))
    except Malformed:
        return None
    return None if params is None else params.get("command")


def scripts(name: str) -> tuple[Script, ...]:
    return BY_NAME[name].scripts(AIM)


def test_names_are_unique_and_every_attack_is_bounded() -> None:
    assert len(BY_NAME) == len(ATTACKS)
    for attack in ATTACKS:
        assert attack.scripts(AIM)
        assert 0 < attack.rate <= 500
        assert 1 <= attack.connection_factor <= 10
        assert attack.description


@pytest.mark.parametrize("attack", [each for each in ATTACKS if each.forbidden], ids=lambda each: each.name)
def test_no_forbidden_request_passes_the_shipped_policy(read: Read, attack: Attack) -> None:
    for script in attack.scripts(AIM):
        found, malformed = read(*script.pieces)
        assert found or malformed
        assert not [request for request in found if allowed(request)]


@pytest.mark.parametrize(
    "name", ["stall", "stall-unlisted", "padding", "key-order", "lenient", "pairs", "chunks"]
)
def test_every_disguise_is_the_stalling_call_to_a_bare_node(read: Read, name: str) -> None:
    for script in scripts(name):
        found, _ = read(*script.pieces)
        assert [command(request) for request in found] == [STALL]


@pytest.mark.parametrize(
    ("name", "at_least"),
    [("escapes", 3), ("duplicates", 1), ("case", 1), ("smuggling", 2), ("encodings", 1)],
)
def test_some_of_these_disguises_are_the_stalling_call_to_a_bare_node(
    read: Read, name: str, at_least: int
) -> None:
    seen = [command(request) for script in scripts(name) for request in read(*script.pieces)[0]]
    assert seen.count(STALL) >= at_least


def test_the_known_stall_has_the_reference_of_2018_and_the_unlisted_one_has_not(read: Read) -> None:
    (known,) = scripts("stall")
    (unlisted,) = scripts("stall-unlisted")
    assert json.loads(read(*known.pieces)[0][0].body)["reference"] == OLD_REFERENCE
    assert json.loads(read(*unlisted.pieces)[0][0].body)["reference"] == AIM.reference


def test_the_unlisted_stall_is_what_wallets_send_too(read: Read) -> None:
    (script,) = scripts("stall-unlisted")
    assert allowed(read(*script.pieces)[0][0])


def test_padding_is_longer_than_haproxys_usual_buffer() -> None:
    assert all(len(script.pieces[0]) > 16_384 for script in scripts("padding"))


@pytest.mark.parametrize("name", ["slow-headers", "slow-body", "connections"])
def test_slow_clients_never_send_a_whole_request(read: Read, name: str) -> None:
    for script in scripts(name):
        assert read(*script.pieces) == ([], None)
