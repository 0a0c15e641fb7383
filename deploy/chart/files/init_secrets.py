"""The init container: generates the keys that the release's Secret lacks, and copies all of them to a directory.

Templates cannot do this: without a cluster, as under Argo CD, each render would generate other values.
Arguments: the Secret's name, the service account's directory, and the target directory.
"""

import base64
import json
import os
import secrets
import ssl
import sys
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path

KEYS = ("cluster", "token", "metrics-token")
name, account, target = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])


def request(method: str, patch: object = None) -> bytes | None:
    """The Secret as JSON, or None if the patch lost against another pod's. Exits on any other error."""
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    # Not the default context: since Python 3.13 it refuses the CA certificates of some clusters.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(account / "ca.crt")
    api = HTTPSConnection(host, port, timeout=30, context=tls)
    headers = {
        "Authorization": f"Bearer {(account / 'token').read_text()}",
        "Content-Type": "application/merge-patch+json",
    }
    path = f"/api/v1/namespaces/{(account / 'namespace').read_text()}/secrets/{name}"
    try:
        api.request(method, path, json.dumps(patch) if patch else None, headers)
        response = api.getresponse()
        body = response.read()
    except OSError as error:
        sys.exit(f"cannot reach the Kubernetes API at {host}:{port}: {error}")
    if response.status not in {HTTPStatus.OK, HTTPStatus.CONFLICT}:
        sys.exit(f"{method} {path}: {response.status} {body.decode()}")
    return body if response.status == HTTPStatus.OK else None


while True:
    secret = json.loads(request("GET") or "{}")
    missing = [key for key in KEYS if not secret.get("data", {}).get(key)]
    if not missing:
        break
    # The resourceVersion makes this a compare-and-set: of pods that start together, one wins.
    metadata = {
        "resourceVersion": secret["metadata"]["resourceVersion"],
        "annotations": {"nodegate/generated": "true"},
    }
    request("PATCH", {"metadata": metadata, "stringData": {key: secrets.token_hex(20) for key in missing}})

os.umask(0o027)
for key in KEYS:
    (target / key).write_bytes(base64.b64decode(secret["data"][key]))
