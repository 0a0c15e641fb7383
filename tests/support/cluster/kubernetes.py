"""A real Kubernetes API server with etcd, without controllers or kubelets. It starts in about 8 s and takes 400 MB."""

from __future__ import annotations

import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import tempfile
from contextlib import closing, suppress
from functools import cache
from pathlib import Path
from typing import Any, Self

from nodegate.settings.registry import RegistrySettings
from nodegate.store.kubernetes.layout import role_rules
from support import free_port, until_sync
from support.certificates import Authority
from support.packages.conda import conda_program
from support.packages.debianpackages import unpacked

VERSION = "1.34"
NAMESPACE = "default"
SERVER_NAME = "kubernetes.default.svc"


@cache
def api_server_binary() -> Path:
    """The path of `kube-apiserver`, from conda-forge. Skips the test, with the reason, where it cannot be installed."""
    return conda_program("kube-apiserver", f"kubernetes-{VERSION}", f"kubernetes-server={VERSION}")


def _etcd_tool(package: str, name: str, *arguments: str) -> None:
    program = unpacked(package, "trixie") / "usr" / "bin" / name
    done = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


class ApiServer:
    """Use it as a context manager. It listens on `host`. `kill` and `start` interrupt the API server; etcd keeps the data.
    `process` is the API server's, for signals."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        self._binaries = api_server_binary(), unpacked("etcd-server", "trixie") / "usr" / "bin" / "etcd"
        self.host = host
        self.port = free_port()
        self.folder = Path(tempfile.mkdtemp(prefix="ngk-"))
        self.process: subprocess.Popen[bytes] | None = None
        self._etcd: subprocess.Popen[bytes] | None = None
        self._etcd_url = f"http://127.0.0.1:{free_port()}"
        self._etcd_peer = f"http://127.0.0.1:{free_port()}"
        self._admin_token = secrets.token_hex(16)
        authority = Authority()
        self._tls = ssl.create_default_context(cadata=authority.pem)
        self._tls.check_hostname = False
        (self.folder / "ca.pem").write_text(authority.pem)
        (self.folder / "server.pem").write_text(authority.issue(SERVER_NAME))
        (self.folder / "tokens.csv").write_text(f"{self._admin_token},admin,admin,system:masters\n")

    def __enter__(self) -> Self:
        try:
            self._start_etcd()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in filter(None, (self.process, self._etcd)):
            process.kill()
            process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)

    def start(self) -> None:
        """Start the API server unless it runs, and wait until it is ready."""
        if self.process is not None:
            return
        pem = self.folder / "server.pem"
        process = self.process = self._spawn(
            self._binaries[0],
            f"--bind-address={self.host}",
            f"--secure-port={self.port}",
            f"--advertise-address={self.host}",
            "--endpoint-reconciler-type=none",
            f"--etcd-servers={self._etcd_url}",
            f"--tls-cert-file={pem}",
            f"--tls-private-key-file={pem}",
            "--authorization-mode=RBAC",
            f"--token-auth-file={self.folder / 'tokens.csv'}",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--service-account-issuer=https://{SERVER_NAME}",
            f"--service-account-key-file={pem}",
            f"--service-account-signing-key-file={pem}",
        )

        def ready() -> bool:
            assert process.poll() is None, (self.folder / "log").read_text()[-3000:]
            with suppress(OSError, http.client.HTTPException):
                return all(
                    self.request("GET", path)[0] == 200
                    for path in ("/readyz", f"/api/v1/namespaces/{NAMESPACE}")
                )
            return False

        until_sync(ready, what="the API server is ready", every=0.2)

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.process.wait()
        self.process = None

    def snapshot(self) -> Path:
        """Save a snapshot of etcd, and return its file."""
        file = self.folder / f"snapshot-{secrets.token_hex(4)}"
        _etcd_tool(
            "etcd-client",
            "etcdctl",
            f"--endpoints={self._etcd_url}",
            "--command-timeout=60s",
            "snapshot",
            "save",
            str(file),
        )
        return file

    def restore(self, snapshot: Path, *, bump_revision: bool) -> None:
        """Restore etcd as Kubernetes documents it, with the API server stopped. With `bump_revision`, all new
        resourceVersions are higher than those before the restore."""
        assert self._etcd is not None
        self.kill()
        self._etcd.kill()
        self._etcd.wait()
        shutil.rmtree(self.folder / "etcd")
        bump = ["--bump-revision=1000000", "--mark-compacted"] if bump_revision else []
        _etcd_tool("etcd-server", "etcdutl", "snapshot", "restore", str(snapshot), *self._etcd_member, *bump)
        self._start_etcd()
        self.start()

    @property
    def _etcd_member(self) -> list[str]:
        return [
            f"--data-dir={self.folder / 'etcd'}",
            f"--initial-advertise-peer-urls={self._etcd_peer}",
            f"--initial-cluster=default={self._etcd_peer}",
        ]

    def _start_etcd(self) -> None:
        self._etcd = self._spawn(
            self._binaries[1],
            *self._etcd_member,
            "--unsafe-no-fsync",
            f"--listen-client-urls={self._etcd_url}",
            f"--advertise-client-urls={self._etcd_url}",
            f"--listen-peer-urls={self._etcd_peer}",
        )

    def request(
        self, method: str, path: str, document: object = None, *, token: str = ""
    ) -> tuple[int, bytes]:
        """The status and body of one request, by default with all permissions. A PATCH is a merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {token or self._admin_token}", "Content-Type": kind}
        with closing(
            http.client.HTTPSConnection(self.host, self.port, context=self._tls, timeout=60)
        ) as connection:
            connection.request(method, path, None if document is None else json.dumps(document), headers)
            response = connection.getresponse()
            return response.status, response.read()

    def call(self, method: str, path: str, document: object = None) -> Any:
        """The document of a request that must succeed."""
        status, body = self.request(method, path, document)
        assert status < 300, f"{method} {path}: {status} {body!r}"
        return json.loads(body)

    def cluster(self) -> KubernetesCluster:
        """A new nodegate cluster in the one namespace, whose service account has only the documented Role."""
        name = f"gateways-{secrets.token_hex(4)}"
        metadata = {"metadata": {"name": name}}
        rbac = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{NAMESPACE}"
        accounts = f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts"
        self.call("POST", accounts, metadata)
        self.call("POST", f"{rbac}/roles", {**metadata, "rules": role_rules(name)})
        binding = {
            "roleRef": {"kind": "Role", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": name}],
        }
        self.call("POST", f"{rbac}/rolebindings", metadata | binding)
        token = self.call("POST", f"{accounts}/{name}/token", {"spec": {}})["status"]["token"]
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases"
        until_sync(lambda: self.request("GET", leases, token=token)[0] == 200, what="the Role is active")
        return KubernetesCluster(self, name, token)

    def _spawn(self, binary: Path, *arguments: str) -> subprocess.Popen[bytes]:
        environ = os.environ | {"GOGC": "300"}  # a start would spend much of its time collecting garbage
        with (self.folder / "log").open("ab") as log:
            return subprocess.Popen(
                [binary, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environ
            )


class KubernetesCluster:
    """How the gateways of one nodegate cluster reach their registry: as `settings`, or as the table `toml`."""

    def __init__(self, server: ApiServer, name: str, token: str) -> None:
        self.server = server
        self.name = name
        self.token = token
        self.url = f"kubernetes://{NAMESPACE}/{name}"
        self.kubeconfig = self.kubeconfig_for(f"{server.host}:{server.port}")
        self.settings = RegistrySettings(url=(self.url,), kubeconfig=self.kubeconfig, timeout=30)
        self.toml = f'\n[registry]\nurl = "{self.url}"\nkubeconfig = "{self.kubeconfig}"\n'

    def kubeconfig_for(self, address: str) -> Path:
        """A kubeconfig that reaches the API server at `HOST:PORT`, which may be a proxy's."""
        cluster = {
            "server": f"https://{address}",
            "certificate-authority": "ca.pem",
            "tls-server-name": SERVER_NAME,
        }
        document = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
        }
        path = self.server.folder / f"{self.name}-{address}.kubeconfig"
        path.write_text(json.dumps(document))
        return path

    def wipe(self) -> None:
        """Delete all of the cluster's objects."""
        selector = f"?labelSelector=nodegate/cluster%3D{self.name}"
        for resource in ("secrets", "configmaps"):
            self.server.call("DELETE", f"/api/v1/namespaces/{NAMESPACE}/{resource}{selector}")
        self.server.call("DELETE", f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases{selector}")

    def path(self, resource: str, part: str) -> str:
        """The API path of a shard, such as ("secrets", "nodes")."""
        return f"/api/v1/namespaces/{NAMESPACE}/{resource}/{self.name}.{part}"
