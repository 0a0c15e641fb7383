"""The table of variables is the whole truth about the configuration and the programs in Lua."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from nodegate import haproxy
from nodegate.base.documents import parse
from nodegate.base.process.resources import Resources
from nodegate.haproxy.config.build import build
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.firewall.sharing import PeerGateway, Sharing
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.syntax import to_text
from nodegate.haproxy.config.service_routes.maps import services_of
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.contract.variables import Var
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.model import Traffic
from nodegate.model.routes import PlacedRoute, Redirect, RouteActions, Variant
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings

PATHS = Paths(directory=Path("/state/haproxy"))
NAME = re.compile(r"\b(?:txn|sess)\.(?!conn_retries\b)[a-z_0-9]+")  # that one is HAProxy's own

ROUTES = (
    PlacedRoute(host="a.example:81", path="/", variants=(Variant(pool="web", treatment=RouteActions(strip="/x", allow=("10.0.0.0/8",), auth="staff")),)),
    PlacedRoute(host="", path="/r", variants=(Variant(pool="web", treatment=RouteActions(redirect=Redirect(code=301, url="https://$host/$path"))),)),
    PlacedRoute(host="", path="/s", variants=(Variant(pool="web", share=0.5), Variant(pool="web2", share=0.5))),
)  # fmt: skip


def configurations() -> Iterator[str]:
    """Gateways that have all parts between them."""
    kinds = adapters()
    behind = parse('kind = "evm"\n[client]\ntrusted_proxies = ["10.0.0.0/8"]\n', file="x")
    policies = {
        "iri": compile_policy(load_policy("iri").policy),
        "evm": compile_policy(load_policy("evm", behind).policy),
    }
    managed = parse('kind = "hornet"\n[methods.peers]\ndeny = false\n', file="x")
    policies["hornet"] = compile_policy(load_policy("hornet", managed).policy)
    one = Settings.model_validate({"gateway": {"log_bodies": 100, "health": "127.0.0.1:1"}})
    traffic = {"main": kinds["iri"].traffic}
    yield to_text(
        build(
            GatewaySpec(
                one, ("main",), traffic, PATHS, GuardedPools(names={"main": "iri"}, policies=policies)
            )
        )
    )
    yield to_text(build(GatewaySpec(one, ("main",), traffic, PATHS)))
    several = Sharing(
        me="a", listen="127.0.0.1:1", others=(PeerGateway(name="b", address="127.0.0.1:2"),), forwards=True
    )
    yield to_text(
        build(
            GatewaySpec(
                one,
                ("main",),
                traffic,
                PATHS,
                GuardedPools(names={"main": "iri"}, policies=policies, sharing=several),
            )
        )
    )
    secure = Settings.model_validate({"gateway": {"tls_certificate": "/certificate.pem"}})
    main = GuardedPools(names={"main": "iri"}, policies=policies)
    yield to_text(
        build(GatewaySpec(secure, ("main",), traffic, PATHS, main, resources=Resources(memory=2**30)))
    )
    hosted = replace(kinds["iri"].traffic, rewrites_host=True, tells_server=True)
    yield to_text(build(GatewaySpec(one, ("main",), {"main": hosted}, PATHS, main)))
    mixed = replace(kinds["hornet"].traffic, third_parties=True)
    rest = GuardedPools(names={"main": "hornet"}, policies=policies)
    yield to_text(build(GatewaySpec(one, ("main",), {"main": mixed}, PATHS, rest)))
    policies["rebased-grpc"] = compile_policy(load_policy("rebased-grpc").policy)
    calls = GuardedPools(names={"main": "rebased-grpc"}, policies=policies)
    yield to_text(
        build(GatewaySpec(Settings(), ("main",), {"main": kinds["rebased-grpc"].traffic}, PATHS, calls))
    )
    many = Settings.model_validate(
        {"fabio": {"trusted_proxies": ["10.0.0.0/8"], "auth": {"staff": {"file": "/users"}}}}
    )
    guarded = GuardedPools(names={"evm": "evm", "main": "iri"}, policies=policies)
    traffic = {"main": kinds["iri"].traffic, "evm": kinds["evm"].traffic, "web": Traffic()}
    services = services_of(ROUTES, many, (("staff", (("anna", "$5$x$y"),)),))
    yield to_text(build(GatewaySpec(many, tuple(traffic), traffic, PATHS, guarded, services)))


def programs() -> Iterator[str]:
    for file in Path(haproxy.__file__).parent.rglob("*.lua"):
        yield from (Var[name] for name in re.findall(r"\bVar\.(\w+)", file.read_text(encoding="utf-8")))


def test_the_table_has_each_variable_that_is_used_and_no_other() -> None:
    used = {name for text in (*configurations(), *programs()) for name in NAME.findall(text)}
    assert used == set(Var)
