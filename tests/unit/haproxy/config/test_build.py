from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from nodegate.errors import Unsafe
from nodegate.haproxy.config import rendering
from nodegate.haproxy.config.backend.backends import pool_ca_bundle
from nodegate.haproxy.config.backend.servers import CaBundle, Transport
from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import hash_config, split_servers, to_text
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapters
from nodegate.model import ServerState, Traffic
from nodegate.settings.sections import GatewaySettings, Settings
from support.daemon.planning import a_server
from support.dataplane.guarded import guarded, policy

PATHS = Paths(directory=Path("/state/haproxy"), ca_bundle=Path("/etc/ca.pem"))
IRI = Traffic(method_key="command", idempotent=frozenset({"getNodeInfo"}))
EVM = adapters()["evm"].traffic


def text_of(document: dict[str, Any] | None = None, traffic: Traffic = IRI) -> str:
    settings = Settings.model_validate(document or {})
    names = list(settings.pools) or ["main"]
    return to_text(build(GatewaySpec(settings, names, dict.fromkeys(names, traffic), PATHS)))


def block(text: str, header: str) -> list[str]:
    """The directives of one section."""
    (found,) = (part for part in text.split("\n\n") if part.splitlines()[0] == header)
    return [line.strip() for line in found.splitlines()[1:]]


def test_every_timeout_is_set_so_that_no_wait_is_unbounded() -> None:
    text = text_of()
    defaults = block(text, "defaults")
    pool = block(text, "backend pool_main")
    for name in (
        "client",
        "http-request",
        "http-keep-alive",
        "client-fin",
        "server-fin",
        "connect",
        "server",
    ):
        assert any(line.startswith(f"timeout {name} ") for line in defaults), name
    for name in ("connect", "server", "queue", "tunnel", "check"):
        assert any(line.startswith(f"timeout {name} ") for line in pool), name


def test_the_admin_socket_is_private() -> None:
    (line,) = (line for line in block(text_of(), "global") if line.startswith("stats socket"))
    assert line == "stats socket /state/haproxy/haproxy.sock mode 600 level admin expose-fd listeners"


def test_all_addresses_are_bound_with_tls_and_http2_when_there_is_a_certificate() -> None:
    listen = ["127.0.0.1:1", "[::1]:2", "*:3"]
    plain = block(text_of({"gateway": {"listen": listen}}), "frontend clients")
    assert plain[:3] == ["bind 127.0.0.1:1", "bind [::1]:2", "bind *:3"]
    tls = block(text_of({"gateway": {"listen": listen, "tls_certificate": "/x y.pem"}}), "frontend clients")
    assert tls[0] == "bind 127.0.0.1:1 ssl crt certificate.pem alpn h2,http/1.1"
    assert rendering.parse_binds(text_of({"gateway": {"listen": listen}})) == tuple(listen)


@pytest.mark.parametrize(
    "place", ["unix@/tmp/x:80", "fd@3:80", "127.0.0.1,192.0.2.1:80", "${HOME}:80", "a b:80"]
)
def test_an_address_that_haproxy_would_reject_is_refused(place: str) -> None:
    unchecked = Settings(gateway=GatewaySettings().model_copy(update={"listen": (place,)}))
    with pytest.raises(Unsafe, match=r"gateway\.listen"):
        build(GatewaySpec(unchecked, ["main"], {}, PATHS))


def test_neither_a_time_out_nor_a_500_is_tried_again() -> None:
    (line,) = (line for line in block(text_of(), "backend pool_main") if line.startswith("retry-on"))
    assert line.split()[1:] == ["conn-failure", "empty-response", "junk-response", "502", "503"]


def test_only_kinds_with_json_methods_wait_for_the_body() -> None:
    assert "option http-buffer-request" in block(text_of(traffic=IRI), "backend pool_main")
    assert "option http-buffer-request" not in block(text_of(traffic=Traffic()), "backend pool_main")


def test_a_json_field_that_is_not_a_plain_name_is_refused() -> None:
    with pytest.raises(Unsafe, match="JSON field"):
        text_of(traffic=Traffic(method_key="a') -m found"))


def test_a_body_of_the_allowed_size_fits_into_a_buffer() -> None:
    (line,) = (
        line for line in block(text_of({"gateway": {"max_body": 100_000}}), "global") if "bufsize" in line
    )
    assert int(line.split()[1]) >= 100_000 + 16_384


def test_websockets_are_refused_only_where_the_pool_says_so() -> None:
    assert not any("does not allow WebSockets" in line for line in block(text_of(), "backend pool_main"))
    closed = block(text_of({"pools": {"main": {"websocket": False}}}), "backend pool_main")
    assert any("does not allow WebSockets" in line for line in closed)


def test_a_percent_in_the_upstream_path_stays_one() -> None:
    lines = block(text_of({"pools": {"main": {"upstream_path": "/a%41"}}}), "backend pool_main")
    assert "http-request set-path /a%%41 if { path / }" in lines


def test_an_api_with_one_path_is_found_under_each_name_that_clients_know_it_by() -> None:
    evm = adapters()["evm"].traffic
    names = "/v1/chain/evm /v1/chain/evm/ /v1/chain/evm/ws /v1/chain/evm/ws/"
    lines = block(text_of(traffic=evm), "backend pool_main")
    assert [line for line in lines if "set-path" in line] == [
        f"http-request set-path / if {{ path -m len 2: }} {{ path {names} }}"
    ]

    at_path = replace(evm, upstream_path="/wasp/api/v1/chain/evm")
    lines = block(text_of(traffic=at_path), "backend pool_main")
    own = at_path.upstream_path
    assert [line for line in lines if "set-path" in line] == [
        f"http-request set-path / if {{ path -m len 2: }} {{ path {own} {own}/ {own}/ws {own}/ws/ {names} }}",
        f"http-request set-path {own}%[path] unless {{ path / }}",
        f"http-request set-path {own} if {{ path / }}",
        f"http-request set-path {own}/ws if {{ req.hdr(upgrade) -m found }}",
    ]


def test_a_service_with_many_paths_gets_them_as_clients_write_them() -> None:
    lines = block(text_of(traffic=Traffic(upstream_path="/api")), "backend pool_main")
    assert [line for line in lines if "set-path" in line] == [
        "http-request set-path /api%[path] unless { path / }",
        "http-request set-path /api if { path / }",
    ]


def test_a_source_balance_uses_a_hash_that_lets_servers_come_and_go() -> None:
    assert "hash-type consistent" in block(
        text_of({"pools": {"main": {"balance": "source"}}}), "backend pool_main"
    )


@pytest.mark.parametrize(
    ("change", "differs"),
    [
        ({"gateway": {"listen": ["127.0.0.1:9"]}}, True),
        ({"gateway": {"maxconn": 9}}, True),
        ({"pools": {"main": {"balance": "first"}}}, True),
        ({"pools": {"main": {}, "more": {}}}, True),
        ({"pools": {"main": {"tls_ca": "/other.pem"}}}, True),
        ({"pools": {"main": {}}}, False),
        ({"pools": {"main": {"hosts": ["a.example"]}}}, True),
        ({"pools": {"main": {"paths": ["/a/b"]}}}, True),
        ({"pools": {"main": {"paths": ["/a/b/c/d/e"]}}}, True),
        ({"probe": {"interval": 9}}, False),
        ({"health": {"rise": 9}}, False),
    ],
)
def test_only_what_a_reload_must_change_is_in_the_static_config(
    change: dict[str, Any], differs: bool
) -> None:
    def digest(document: dict[str, Any]) -> str:
        settings = Settings.model_validate(document)
        return hash_config(build(GatewaySpec(settings, ["main"], {"main": IRI}, PATHS)))

    assert (digest(change) != digest({})) is differs


def test_servers_do_not_change_the_digest_that_the_file_carries() -> None:
    config = build(GatewaySpec(Settings(), ["main"], {"main": IRI}, PATHS))
    trust = {"pool_main": Transport(ca_bundle=CaBundle(file="/ca.pem", private=True))}
    empty = rendering.render(config, [], trust)
    full = rendering.render(config, [a_server(sessions=3, marked_down=True)], trust)
    assert rendering.parse_config_hash(empty) == rendering.parse_config_hash(full) == hash_config(config)
    assert split_servers(full)[0] == empty
    assert f"description nodegate:{hash_config(config)}\n" in empty


@pytest.mark.parametrize("text", ["", "nodegate:", "nodegate:xyz", "nodegate:0123", f"nodegate:{'a' * 25}"])
def test_a_foreign_description_has_no_digest(text: str) -> None:
    assert rendering.parse_config_hash(text) == ""


def test_a_server_that_is_not_ready_is_written_as_disabled() -> None:
    config = build(GatewaySpec(Settings(), ["main"], {}, PATHS))
    servers = [a_server(name=state.value, state=state) for state in ServerState]
    lines = split_servers(rendering.render(config, servers, {}))[1]["pool_main"]
    assert {re.split(" +", line)[2]: " disabled " in line for line in lines} == {
        "drain": True,
        "maint": True,
        "ready": False,
    }


def test_the_ca_bundle_is_the_pools_own_or_else_the_systems_or_else_none() -> None:
    settings = Settings.model_validate({"pools": {"own": {"tls_ca": "/own.pem"}}})
    assert pool_ca_bundle(settings, "own", PATHS) == CaBundle(file="/own.pem", private=True)
    assert pool_ca_bundle(settings, "main", PATHS) == CaBundle(file="/etc/ca.pem", private=False)
    assert pool_ca_bundle(settings, "main", Paths(directory=Path("/state"))) is None


def test_a_server_that_cannot_be_written_is_known_beforehand() -> None:
    assert rendering.is_writable(a_server(), Transport())
    assert not rendering.is_writable(a_server(tls=True), Transport())


def test_acme_challenges_are_routed_to_the_acme_client_on_each_eligible_address() -> None:
    assert "challenge" not in text_of()
    with_clients = text_of({"gateway": {"listen": ["*:80"], "acme": "*:80"}})
    assert "frontend acme" not in with_clients
    own = text_of({"gateway": {"acme": "*:80"}})
    assert "default_backend challenges" in block(own, "frontend acme")
    for text in (with_clients, own):
        choices = [line for line in block(text, "frontend clients") if line.startswith("use_backend ")]
        assert choices[0].startswith("use_backend challenges if ")
        assert any(
            line.startswith("server-template client 1 127.0.0.1:")
            for line in block(text, "backend challenges")
        )


def test_the_health_frontend_reports_on_all_pools_or_on_one() -> None:
    assert "frontend health" not in text_of()
    pools = {name: {"kind": "iri", "hosts": [f"{name}.example.org"]} for name in ("a", "b")}
    lines = block(text_of({"gateway": {"health": "127.0.0.1:9000"}, "pools": pools}), "frontend health")
    ready = [line for line in lines if "nbsrv(" in line]
    assert [line.endswith("path / }") for line in ready] == [True, True, False, False]
    assert [line.rsplit(" ", 2)[-2] for line in ready[2:]] == ["/a", "/b"]


@pytest.mark.parametrize(
    ("pool", "traffic", "forwarded"),
    [
        ({}, Traffic(), True),
        ({"preserve_host": True}, Traffic(), False),
        ({"upstream_host": "a.example.org"}, IRI, True),
        ({}, IRI, False),
    ],
)
def test_x_forwarded_host_is_set_if_a_node_may_generate_links_and_gets_another_host_header(
    pool: dict[str, Any], traffic: Traffic, forwarded: bool
) -> None:
    text = text_of({"pools": {"main": {"kind": "iri", **pool}}}, traffic)
    assert any("X-Forwarded-Host" in line for line in block(text, "backend pool_main")) is forwarded


def test_the_pool_of_a_request_is_looked_up_only_where_there_are_several() -> None:
    several = text_of({"pools": {name: {"kind": "iri", "hosts": [f"{name}.org"]} for name in ("a", "b")}})
    assert "/routes.map" in several
    assert "set-path /%[path,field(" in several
    assert "/routes.map" not in text_of()
    assert "set-path /%[path,field(" not in text_of()


def test_clients_are_counted_by_network_only_under_a_policy() -> None:
    settings = Settings()
    plain, under = (
        to_text(build(GatewaySpec(settings, ["main"], {"main": IRI}, PATHS, found)))
        for found in (GuardedPools(), guarded(policy("iri")))
    )
    assert "ipmask(32,64)" in under
    assert "ipmask(32,64)" not in plain


def test_only_a_call_that_must_not_be_sent_twice_has_a_connection_of_its_own() -> None:
    """One that a node closes in the same moment would lose its response."""
    text = to_text(build(GatewaySpec(Settings(), ["main"], {"main": IRI}, PATHS, guarded(policy("iri")))))
    once, others = (
        block(text, f"backend pool_main{lane}") for lane in (":getTransactionsToApprove", ":write")
    )
    assert "option http-server-close" in once
    assert "http-reuse always" in others
    assert "option http-server-close" not in others


def test_no_rule_stands_behind_a_choice_that_haproxy_makes_after_all_rules() -> None:
    """It would warn at each start."""
    text = to_text(build(GatewaySpec(Settings(), ["main"], {"main": EVM}, PATHS, guarded(policy("evm")))))
    for section in text.split("\n\n"):
        words = [line.split()[0] for line in section.splitlines()[1:]]
        for choice in ("use-server", "use_backend"):
            assert choice not in words or "http-request" not in words[words.index(choice) :]
