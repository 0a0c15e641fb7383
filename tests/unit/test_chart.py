"""The Helm chart: what it gives the gateways, and that it is up to date. The text of its templates needs helm."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from nodegate import __version__
from nodegate.common.settings import Settings, load_settings
from nodegate.nodes.sources.make import make_sources
from nodegate.tools.render.grafana import render_grafana

CHART = Path(__file__).parents[2] / "deploy" / "chart"
HELM = shutil.which("helm") or shutil.which("helm", path=Path(sys.executable).parent)
needs_helm = pytest.mark.skipif(HELM is None, reason="helm is not installed")
NODES = ("--set", "nodes.select=app.kubernetes.io/name=geth", "--set", "nodes.kind=evm")
ALL = ("--values", str(CHART / "ci" / "all-values.yaml"))


def helm(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([str(HELM), *words], capture_output=True, text=True, check=False)


def rendered(*options: str) -> dict[tuple[str, str], Any]:
    """The chart's objects by kind and name."""
    said = helm("template", "gw", str(CHART), *options)
    assert said.returncode == 0, said.stderr
    documents = [one for one in yaml.safe_load_all(said.stdout) if one]
    return {(one["kind"], one["metadata"]["name"]): one for one in documents}


def settings_of(objects: Mapping[tuple[str, str], Any], folder: Path) -> Settings:
    """What a gateway of the chart makes of its file and its variables."""
    for name, text in objects["ConfigMap", "gw-nodegate"]["data"].items():
        (folder / name).write_text(text)
    (folder / "cluster").write_text("secret")
    (container,) = objects["StatefulSet", "gw-nodegate"]["spec"]["template"]["spec"]["containers"]
    places = {"/etc/nodegate-secret": str(folder), "/etc/nodegate": str(folder), "$(POD_IP)": "10.0.0.7"}
    environ = {one["name"]: one.get("value", "gw-nodegate-0") for one in container["env"]}
    for place, found in places.items():
        environ = {name: value.replace(place, found) for name, value in environ.items()}
    return load_settings(folder / "nodegate.toml", environ)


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
def test_the_gateways_understand_what_the_chart_tells_them(values: tuple[str, ...], tmp_path: Path) -> None:
    assert "0 chart(s) failed" in helm("lint", "--strict", str(CHART), *values).stdout
    settings = settings_of(rendered(*values), tmp_path)
    assert settings.registry.gateways == ("gw-nodegate-gateways.default.svc:14269",)
    assert settings.cluster.lease == "default/gw-nodegate"
    assert [source.url for source in settings.sources] == ["kubernetes://default"]
    assert len(make_sources(settings)) == 1


@needs_helm
def test_a_value_that_the_chart_does_not_know_is_refused() -> None:
    said = helm("template", "gw", str(CHART), "--set", "nodes.selector=x")
    assert said.returncode != 0
    assert "selector" in said.stderr


@needs_helm
def test_a_service_for_the_outside_preserves_client_addresses_unless_told_otherwise() -> None:
    def policy(*values: str) -> object:
        options = (word for value in values for word in ("--set", f"service.{value}"))
        return rendered(*NODES, *options)["Service", "gw-nodegate"]["spec"].get("externalTrafficPolicy")

    assert policy() is None
    assert policy("type=NodePort") == "Local"
    assert policy("type=LoadBalancer", "externalTrafficPolicy=Cluster") == "Cluster"
