"""The Helm chart: what it gives the gateways, and that it is up to date. The text of its templates needs helm."""

from __future__ import annotations

import base64
import json
import re
import shutil
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from nodegate import __version__
from nodegate.nodes.sources.make import make_sources
from nodegate.render.grafana import render_grafana
from nodegate.settings.load import load_settings
from nodegate.settings.sections import Settings
from nodegate.store.kubernetes.layout import role_rules
from support.certificates import Authority
from support.cluster.helm import ALL, CHART, helm, needs_helm

NODES = ("--set", "nodes.select=app.kubernetes.io/name=geth", "--set", "nodes.kind=evm")


def rendered(*options: str, chart: Path = CHART) -> dict[tuple[str, str], Any]:
    """The chart's objects by kind and name."""
    said = helm("template", "gw", str(chart), *options)
    assert said.returncode == 0, said.stderr
    documents = [one for one in yaml.safe_load_all(said.stdout) if one]
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def set_values(*values: str) -> list[str]:
    return [word for value in values for word in ("--set", value)]


def pod_of(objects: Mapping[tuple[str, str], Any]) -> Any:
    (gateways,) = (one for (kind, _), one in objects.items() if kind == "StatefulSet")
    return gateways["spec"]["template"]["spec"]


@cache
def _certificate() -> str:
    return Authority().issue("rpc.example.org")


def settings_of(objects: Mapping[tuple[str, str], Any], folder: Path) -> Settings:
    """What a gateway of the chart makes of its file and its variables."""
    for name, text in objects["ConfigMap", "gw-nodegate"]["data"].items():
        (folder / name).write_text(text)
    (folder / "cluster").write_text("secret")
    for name in ("tls.crt", "tls.key"):
        (folder / name).write_text(_certificate())
    places = {f"/etc/nodegate{suffix}": str(folder) for suffix in ("-secret", "-tls", "")} | {
        "$(POD_IP)": "10.0.0.7"
    }
    secret = objects.get(("Secret", "gw-nodegate-env"), {"data": {}})
    environ = {name: base64.b64decode(value).decode() for name, value in secret["data"].items()}
    environ |= {
        one["name"]: one.get("value", "gw-nodegate-0") for one in pod_of(objects)["containers"][0]["env"]
    }
    for place, found in places.items():
        environ = {name: value.replace(place, found) for name, value in environ.items()}
    return load_settings(folder / "nodegate.toml", environ)


@needs_helm
@pytest.mark.parametrize(
    ("value", "host"),
    [
        ("service.ipFamilyPolicy=", "*"),
        ("service.ipFamilyPolicy=SingleStack", "*"),
        ("service.ipFamilyPolicy=PreferDualStack", "[::]"),
        ("service.ipFamilies={IPv6}", "[::]"),
    ],
)
def test_a_service_with_ipv6_opens_only_the_clients_ports_to_it(value: str, host: str) -> None:
    (container,) = pod_of(rendered(*set_values(value, "tls.secretName=tls")))["containers"]
    assert container["args"][-4:] == ["--listen", f"{host}:14267", "--admin", "*:9780"]
    variables = {one["name"]: one.get("value") for one in container["env"]}
    assert variables["NODEGATE_GATEWAY__TLS_LISTEN"] == f"{host}:14443"
    assert variables["NODEGATE_IPV6_FALLBACK"] == "true"


def test_the_chart_is_of_this_version_and_has_its_dashboards() -> None:
    about = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert (about["version"], about["appVersion"]) == (__version__, __version__)
    boards = {
        Path(file.path).name: json.loads(file.text)
        for file in render_grafana()
        if file.path.endswith(".json")
    }
    assert {path.name: json.loads(path.read_text()) for path in CHART.glob("dashboards/*")} == boards


@needs_helm
@pytest.mark.parametrize("values", [NODES, ALL], ids=["two values", "all values"])
def test_the_charts_rendered_settings_are_valid(values: tuple[str, ...], tmp_path: Path) -> None:
    assert "0 chart(s) failed" in helm("lint", "--strict", str(CHART), *values).stdout
    settings = settings_of(rendered(*values), tmp_path)
    assert settings.registry.kubernetes == ("default", "gw-nodegate")
    assert settings.cluster.lease == "default/gw-nodegate"
    assert [source.url for source in settings.sources] == ["kubernetes://default"]
    assert len(make_sources(settings)) == 1


@needs_helm
def test_a_value_that_the_chart_does_not_know_is_refused() -> None:
    said = helm("template", "gw", str(CHART), "--set", "nodes.selector=x")
    assert said.returncode != 0
    assert "selector" in said.stderr


@needs_helm
def test_an_external_service_preserves_client_addresses_by_default() -> None:
    def policy(*values: str) -> object:
        options = set_values(*(f"service.{value}" for value in values))
        return rendered(*NODES, *options)["Service", "gw-nodegate"]["spec"].get("externalTrafficPolicy")

    assert policy() is None
    assert policy("type=NodePort") == "Local"
    assert policy("type=LoadBalancer", "externalTrafficPolicy=Cluster") == "Cluster"


@needs_helm
@pytest.mark.parametrize("values", [NODES, ALL], ids=["two values", "all values"])
def test_rendering_is_deterministic(values: tuple[str, ...]) -> None:
    assert rendered(*values) == rendered(*values)


@needs_helm
def test_an_existing_secret_replaces_the_generated_one_everywhere() -> None:
    objects = rendered(*set_values("existingSecret=mine", "metrics.serviceMonitor.enabled=true"))
    pod = pod_of(objects)
    assert ("Secret", "gw-nodegate") not in objects
    assert "initContainers" not in pod
    assert [volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume] == ["mine"]
    endpoints = objects["ServiceMonitor", "gw-nodegate"]["spec"]["endpoints"]
    assert {endpoint["authorization"]["credentials"]["name"] for endpoint in endpoints} == {"mine"}
    assert objects["Role", "gw-nodegate"]["rules"] == role_rules("gw-nodegate")


@needs_helm
def test_kind_files_are_mounted_in_their_folder_beside_all_other_files() -> None:
    objects = rendered(*ALL, *set_values("kinds.near=text"))
    files = objects["ConfigMap", "gw-nodegate"]["data"]
    (volume,) = (each["configMap"] for each in pod_of(objects)["volumes"] if each["name"] == "config")
    paths = {item["key"]: item["path"] for item in volume["items"]}
    assert paths == {name: name for name in files} | {"kind-near.toml": "kinds/near.toml"}
    assert files["kind-near.toml"] == "text\n"


@needs_helm
def test_the_key_requirement_and_its_exceptions_reach_the_gateways(tmp_path: Path) -> None:
    values = set_values("keyRequired=true", "nodes.pool=public", "keylessPools={public}")
    gateway = settings_of(rendered(*values), tmp_path).gateway
    assert gateway.requires_key("main")
    assert not gateway.requires_key("public")


def test_https_proxies_and_the_shared_cache_reach_the_gateways(tmp_path: Path) -> None:
    objects = rendered(*ALL)
    settings = settings_of(objects, tmp_path)
    gateway = settings.gateway
    assert [str(network) for network in gateway.trusted_proxies] == ["10.244.0.0/16", "fd00::/8"]
    assert [str(network) for network in gateway.proxy_protocol] == ["10.0.1.0/24"]
    assert gateway.client_header == "X-Real-IP"
    assert settings.cache.url is not None
    assert settings.cache.url.get_secret_value() == "redis://:password@valkey:6379"
    assert settings.cache.max_size_mb == 2_000_000
    assert "password" not in json.dumps(pod_of(objects))
    ports = {port["name"]: port["containerPort"] for port in pod_of(objects)["containers"][0]["ports"]}
    _, https = objects["Service", "gw-nodegate"]["spec"]["ports"]
    assert (https["port"], https["nodePort"]) == (443, 30443)
    assert gateway.tls_listen == (f"*:{ports[https['targetPort']]}",)
    assert {"port": https["targetPort"]} in objects["NetworkPolicy", "gw-nodegate"]["spec"]["ingress"][0][
        "ports"
    ]


@needs_helm
@pytest.mark.parametrize(
    ("value", "size_mb"),
    [
        ("persistence.size=1Gi", 512),
        ("persistence.size=1.5Ti", 786_432),
        ("persistence.size=10G", 4768),
        ("cache.maxSizeMb=100", 100),
        ("cache.url=redis://valkey", 1024),
        ("config=[cache]\nmax_size_mb = 7", 7),
        ("config=# max_size_mb = 7", 512),
    ],
)
def test_the_cache_takes_half_of_the_volume_unless_configured(
    value: str, size_mb: int, tmp_path: Path
) -> None:
    assert settings_of(rendered("--set", value), tmp_path).cache.max_size_mb == size_mb


@needs_helm
@pytest.mark.parametrize("key", ["securityContext", "podSecurityContext"])
def test_a_security_context_changes_or_removes_single_keys(key: str) -> None:
    context = pod_of(rendered(*set_values(f"{key}.runAsUser=null", f"{key}.fsGroup=0")))["securityContext"]
    assert "runAsUser" not in context
    assert (context["fsGroup"], context["runAsNonRoot"]) == (0, True)


@needs_helm
@pytest.mark.parametrize(("value", "name"), [("nameOverride=rpc", "gw-rpc"), ("fullnameOverride=rpc", "rpc")])
def test_a_name_override_renames_every_object_and_reference(value: str, name: str) -> None:
    objects = rendered(*ALL, *set_values(value, "serviceAccount.name=", "existingSecret="))
    assert all(found.startswith(name) for _, found in objects)
    assert "gw-nodegate" not in json.dumps(list(objects.values()))
    selector = objects["Service", name]["spec"]["selector"].items()
    assert selector <= objects["StatefulSet", name]["spec"]["template"]["metadata"]["labels"].items()
    assert not selector <= objects["Pod", f"{name}-test"]["metadata"]["labels"].items()


@needs_helm
@pytest.mark.parametrize(
    ("values", "message"),
    [
        (["tls.httpsOnly=true"], "needs tls.secretName"),
        (["tls.httpsOnly=true", "tls.secretName=a", "ingress.enabled=true"], "unset tls.httpsOnly"),
        (["httpRoute.enabled=true"], "httpRoute.parentRefs"),
        (["serviceAccount.create=false"], "serviceAccount.name"),
        (["persistence.size=1GB"], "persistence.size"),
        (
            ["podDisruptionBudget.minAvailable=1", "podDisruptionBudget.maxUnavailable=1"],
            "podDisruptionBudget",
        ),
    ],
)
def test_contradictory_or_incomplete_values_are_refused(values: list[str], message: str) -> None:
    result = helm("template", "gw", str(CHART), *set_values(*values))
    assert result.returncode != 0
    assert message in result.stderr


@needs_helm
def test_the_chart_works_as_a_subchart(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts" / "nodegate")
    dependency = {"name": "nodegate", "version": __version__, "alias": "rpc", "condition": "rpc.enabled"}
    parent = {"apiVersion": "v2", "name": "chain", "version": "1.0.0", "dependencies": [dependency]}
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    objects = rendered(
        *set_values("rpc.enabled=true", "rpc.replicas=3", "global.network=hoodi"), chart=tmp_path
    )
    assert objects["StatefulSet", "gw-nodegate"]["spec"]["replicas"] == 3
    assert pod_of(objects) == pod_of(rendered())
    assert not rendered("--set", "rpc.enabled=false", chart=tmp_path)


@needs_helm
def test_the_removed_registry_is_refused_with_the_upgrade_step() -> None:
    said = helm("template", "gw", str(CHART), "--set", "registry=gateways://gw:14269")
    assert (said.returncode, "nodegate registry move" in said.stderr) == (1, True)


@needs_helm
def test_the_values_in_the_manual_render(tmp_path: Path) -> None:
    examples = re.findall(
        r"```yaml\n(.*?)```", (CHART.parents[1] / "docs/guides/kubernetes.md").read_text(), re.DOTALL
    )
    assert examples
    for example in examples:
        (tmp_path / "values.yaml").write_text(example)
        assert rendered("--values", str(tmp_path / "values.yaml")) != rendered()
