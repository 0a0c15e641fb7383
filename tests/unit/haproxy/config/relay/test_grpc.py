"""What gRPC pools change in HAProxy's configuration."""

from __future__ import annotations

from pathlib import Path

from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import Config, to_text
from nodegate.haproxy.config.relay.grpc import relay_lines
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.model import Traffic
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings

PATHS = Paths(directory=Path("/state/haproxy"))


def built(*kinds: str, guarded: bool = True) -> Config:
    policies = {kind: compile_policy(load_policy(kind).policy) for kind in kinds}
    names = (
        GuardedPools(names={kind: kind for kind in kinds}, policies=policies) if guarded else GuardedPools()
    )
    return build(
        GatewaySpec(Settings(), kinds, {kind: adapters()[kind].traffic for kind in kinds}, PATHS, names)
    )


def test_other_gateways_know_nothing_of_grpc() -> None:
    text = to_text(built("evm", "iri"))
    assert not [
        word for word in ("txn.grpc", "grpc-status", "frontend grpc", "backend grpc:") if word in text
    ]


def test_only_grpc_pools_refuse_in_its_way() -> None:
    config = built("evm", "rebased-grpc")
    answers = {
        backend.name: {line[3] for line in backend.lines if line[:2] == ("http-request", "return")}
        for backend in config.backends
        if backend.name.startswith("refusals:")
    }
    assert answers["refusals:rebased-grpc"] == {"200", "204"}
    assert {"400", "429", "503"} <= answers["refusals:evm"]


def test_bodies_of_other_pools_are_still_buffered_before_validation() -> None:
    (clients, *_) = built("evm", "rebased-grpc").frontends
    waits = [place for place, line in enumerate(clients.lines) if "wait-for-body" in line]
    guard_line = next(place for place, line in enumerate(clients.lines) if "nodegate_guard" in " ".join(line))
    assert waits[1] < guard_line < waits[2]
    lines = [clients.lines[place] for place in (*waits[:2], *waits[-2:])]
    assert [line[line.index("grpc_pool") - 1] for line in lines] == ["!", "!", "if", "if"]
    assert ("acl", "grpc_pool", "var(txn.pool)", "-m", "str", "rebased-grpc") in clients.lines[: waits[0]]


def test_no_stream_is_held_back_to_see_whether_it_has_something() -> None:
    assert "lua.nodegate_review history" in to_text(built("rebased"))
    assert "lua.nodegate_review history" not in to_text(built("rebased-grpc"))


def test_a_pool_without_a_policy_has_streams_and_browsers_too() -> None:
    text = to_text(built("rebased-grpc", guarded=False))
    assert "frontend grpc\n" in text
    assert "use_backend grpc: if" in text


def test_streaming_calls_are_flagged_for_the_relay_only_if_there_are_any() -> None:
    def handed(*lasting: str) -> list[str]:
        traffic = Traffic(grpc=True, lasting=frozenset(lasting))
        lines = relay_lines(GatewaySpec(Settings(), ("a",), {"a": traffic}, PATHS))
        return [line[2] for line in lines if line[1] == "set-var(txn.grpc)"]

    assert handed() == ["str(call)"]
    assert handed("/x") == ["str(call)", "str(stream)"]
