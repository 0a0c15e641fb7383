"""The Helm chart against a real API server: its objects are valid, and its secrets are generated once."""

from __future__ import annotations

import base64
import json
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from support import until_sync
from support.cluster.helm import ALL, CHART, helm, needs_helm
from support.cluster.kubernetes import SERVER_NAME, ApiServer, KubernetesCluster

pytestmark = [needs_helm, pytest.mark.system, pytest.mark.timeout(900)]

KEYS = ("cluster", "metrics-token", "token")
CUSTOM_RESOURCES = ("httpRoute", "dashboard.httpRoute", "metrics.serviceMonitor")


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    with ApiServer() as server:
        yield server


class Release:
    """The release `gw` in a namespace of its own."""

    def __init__(self, server: ApiServer) -> None:
        self.server = server
        self.namespace = f"test-{secrets.token_hex(4)}"
        self.path = f"/api/v1/namespaces/{self.namespace}"
        admin_token = (server.folder / "tokens.csv").read_text().partition(",")[0]
        self.kubeconfig = KubernetesCluster(server, "admin", admin_token).kubeconfig
        server.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})

    def helm(self, *words: str) -> subprocess.CompletedProcess[str]:
        return helm(*words, "--namespace", self.namespace, "--kubeconfig", str(self.kubeconfig))

    def deploy(self, *options: str, chart: Path = CHART) -> None:
        result = self.helm("upgrade", "--install", "gw", str(chart), *options)
        assert result.returncode == 0, result.stderr

    def secret(self) -> dict[str, str]:
        data = self.server.call("GET", f"{self.path}/secrets/gw-nodegate").get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def pod(self) -> Any:
        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/gw-nodegate"
        return self.server.call("GET", path)["spec"]["template"]["spec"]

    def start_pods(self, count: int, folder: Path) -> list[dict[str, str]]:
        """Run the init containers of `count` pods at once, with their service account. Returns the files of each."""
        pod = self.pod()
        token = self.server.call(
            "POST", f"{self.path}/serviceaccounts/{pod['serviceAccountName']}/token", {"spec": {}}
        )["status"]["token"]
        until_sync(
            lambda: self.server.request("GET", f"{self.path}/secrets/gw-nodegate", token=token)[0] == 200,
            what="the Role is active",
        )
        (folder / "token").write_text(token)
        (folder / "namespace").write_text(self.namespace)
        shutil.copy(self.server.folder / "ca.pem", folder / "ca.crt")
        (init,) = pod["initContainers"]
        # The server's certificate has only its name in the cluster's DNS.
        dns = f"import socket; f = socket.getaddrinfo; socket.getaddrinfo = lambda _, *a: f({self.server.host!r}, *a)\n"
        command = [sys.executable, "-c", dns + init["command"][-1], init["args"][0], str(folder)]
        environ = {"KUBERNETES_SERVICE_HOST": SERVER_NAME, "KUBERNETES_SERVICE_PORT": str(self.server.port)}
        targets = [folder / f"pod-{number}" for number in range(count)]
        for target in targets:
            target.mkdir(exist_ok=True)
        processes = [subprocess.Popen([*command, str(target)], env=environ) for target in targets]
        assert [process.wait() for process in processes] == [0] * count
        return [{file.name: file.read_text() for file in target.iterdir()} for target in targets]


def test_the_api_server_accepts_all_values(server: ApiServer) -> None:
    release = Release(server)
    without = ",".join(f"{name}.enabled=false" for name in CUSTOM_RESOURCES)
    release.deploy(*ALL, "--set", without)
    # Applied again with strict validation, which refuses unknown fields.
    for item in filter(None, yaml.safe_load_all(release.helm("get", "manifest", "gw").stdout)):
        group = "api" if item["apiVersion"] == "v1" else "apis"
        kind = item["kind"].lower()
        resource = {"ingress": "ingresses", "networkpolicy": "networkpolicies"}.get(kind, f"{kind}s")
        namespace = item["metadata"].get("namespace", release.namespace)
        path = f"/{group}/{item['apiVersion']}/namespaces/{namespace}/{resource}/{item['metadata']['name']}"
        server.call("PATCH", f"{path}?dryRun=All&fieldValidation=Strict", item)


def test_pods_that_start_together_get_the_same_secrets_for_the_life_of_the_release(
    server: ApiServer, tmp_path: Path
) -> None:
    release = Release(server)
    release.deploy()
    files = release.start_pods(4, tmp_path)
    generated = release.secret()
    assert files == [generated] * 4
    assert sorted(generated) == list(KEYS)
    assert len(set(generated.values())) == len(KEYS)
    release.deploy("--set", "replicas=3")
    assert release.helm("rollback", "gw", "1").returncode == 0
    assert release.secret() == generated
    assert release.start_pods(1, tmp_path) == [generated]


def test_an_upgrade_preserves_the_secret_that_0_3_0_rendered(server: ApiServer, tmp_path: Path) -> None:
    rendered = {key: f"old-{key}" for key in KEYS}
    data = {key: base64.b64encode(value.encode()).decode() for key, value in rendered.items()}
    old = shutil.copytree(CHART, tmp_path / "old")
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "gw-nodegate"}, "data": data}
    (old / "templates" / "secret.yaml").write_text(json.dumps(secret))
    release = Release(server)
    release.deploy(chart=old)
    for _ in range(2):
        release.deploy()
        assert release.start_pods(1, tmp_path) == [rendered]

    own = ("--set", "existingSecret=gw-nodegate")
    assert "Helm would delete gw-nodegate" in release.helm("upgrade", "gw", str(CHART), *own).stderr
    keep = {"metadata": {"annotations": {"helm.sh/resource-policy": "keep"}}}
    server.call("PATCH", f"{release.path}/secrets/gw-nodegate", keep)
    release.deploy(*own)
    assert release.secret() == rendered


def test_pods_on_the_removed_registry_are_replaced_only_after_a_move(
    server: ApiServer, tmp_path: Path
) -> None:
    release = Release(server)
    old = shutil.copytree(CHART, tmp_path / "old")
    template = old / "templates" / "statefulset.yaml"
    template.write_text(
        template.read_text().replace('include "nodegate.registryUrl" .', '"gateways://gw:14269"')
    )
    release.deploy(chart=old)
    assert "gateways:// was removed" in release.helm("upgrade", "gw", str(CHART)).stderr
    server.call("POST", f"{release.path}/secrets", {"metadata": {"name": "gw-nodegate.cluster"}})
    release.deploy()
    assert "gateways://" not in json.dumps(release.pod())
