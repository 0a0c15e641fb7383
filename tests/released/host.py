"""The files that nodegate's tools keep outside a state directory, written below a temporary root."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from nodegate.host import certificate, services
from nodegate.host.provision.document import draft
from nodegate.host.provision.role.roles.nodehost.files import facts, record
from nodegate.host.provision.secrets import Secrets, load_secrets, secrets_path, store_secrets
from nodegate.host.setup import answers as setup
from nodegate.host.setup import machine
from nodegate.model import Instant, Seconds
from nodegate.openstack.purgeplan import Kind, Resource, Selection, plan
from nodegate.openstack.review import to_saved
from nodegate.render.systemd import Host, render_systemd
from support.certificates import Authority
from support.hosts.rolefiles import item, put, wanted

SERVICES = Host(program="/opt/nodegate/bin/nodegate", jit=True, repair="sudo nodegate-repair /opt/nodegate")
SETUP_FILE = "etc/nodegate/setup.toml"
SETUP_ANSWERS = {
    "domain": "node.example.org",
    "email": "owner@example.org",
    "pool": "https://pool.example.org",
}
OWNERS_TEXT = "the owner's own\n"

STATE = "var/lib/nodegate"

FLEET_FILE = "fleet/fleet.toml"
ROTATING_FLEET_FILE = "fleet/rotating.toml"
NODE_DATA = "/var/lib/iota"
NODE_FILE = "/etc/iota/fullnode.yaml"

PLANS = "purge"
PLANNED_AT = Instant(1_800_000_000.0)


def fill(root: Path) -> None:
    """Write a sample of each file."""
    for file in (*render_systemd(SERVICES), services._repair_program()):
        put(root, file.install, file.text)
    put(root, "/etc/nodegate/nodegate.toml", '[gateway]\ntls_certificate = "certificate.pem"\n')
    put(root, "/etc/nodegate/certificate.pem", OWNERS_TEXT)
    install_new_certificate(root)
    setup.write_answers(setup.Answers(**SETUP_ANSWERS), root / SETUP_FILE)
    put(root, str(machine.MARKER), "")
    put(root, f"{STATE}/notes.txt", OWNERS_TEXT)
    services.note_adopted(root / STATE)
    _provision(root)
    cluster_secrets(root / FLEET_FILE)
    cluster_secrets(root / ROTATING_FLEET_FILE, rotates=True)
    _save_purge_plan(root)


def install_new_certificate(root: Path) -> str:
    """Issue and install a certificate, as a renewal does. Returns its text."""
    issued = root / "issued.pem"
    text = Authority().issue("node.example.org")
    issued.write_text(text)
    paths = certificate.GatewayPaths(config=root / "etc/nodegate/nodegate.toml", state=root)
    certificate.install([issued], paths)
    issued.unlink()
    return text


def _provision(root: Path) -> None:
    """Write a fleet file with answers, the node's files that they name, and the role's record."""
    texts = draft(
        address="192.0.2.11", first_user="root", user="admin", key="id", kind="rebased", keeps_node=True
    )
    # The draft ends the host's table with `keep`.
    answers = f'adopt = ["{NODE_DATA}"]\ngive_up = ["{NODE_FILE}"]\n\n[gateway]'
    put(root, FLEET_FILE, texts["fleet.toml"].replace("\n[gateway]", answers))
    put(root, f"{NODE_DATA}/db/CURRENT", OWNERS_TEXT)
    put(root, NODE_FILE, OWNERS_TEXT)
    with role_looking_at(root):
        owned = record.made(role_input(), record.read())
        put(root, record.RECORD, json.dumps(record.settled(role_input(), owned)), 0o600)


def role_input() -> dict[str, Any]:
    """What the provisioning role wants on a host with a node."""
    unit = "iota-node.service"
    node = {"name": "node", "units": [unit], "paths": [NODE_FILE], "data": [NODE_DATA], "hides": []}
    files = [item(path=NODE_FILE)]
    return wanted(parts=[node], part_units=[unit], files=files, uploads=[], directories=[], users=[])


@contextmanager
def role_looking_at(root: Path) -> Iterator[None]:
    with patch.object(facts, "ROOT", str(root)):
        yield


def cluster_secrets(fleet_file: Path, *, rotates: bool = False) -> Secrets:
    """Load the secrets beside the fleet file, and store those that are missing."""
    path = secrets_path(fleet_file)
    secrets = load_secrets(path, datacenter="dc1", servers=["node1"], tokens=["gateway"], rotates=rotates)
    store_secrets(path, secrets)
    return secrets


def resource(kind: Kind, name: str, *, note: str = "", protection: str = "") -> Resource:
    """An old resource of the purged project."""
    created_at = "2020-01-01T00:00:00Z"
    return Resource(
        kind=kind, id=name, name=name, project_id="p", created_at=created_at, note=note, protection=protection
    )


CLOUD = (
    resource(Kind.NETWORK, "unused"),
    resource(Kind.NETWORK, "included", protection="shared"),
    resource(Kind.NETWORK, "kept"),
    resource(Kind.FLOATING_IP, "address", note="unbound"),
    resource(Kind.ROUTER, "of-another-kind"),
)


def _save_purge_plan(root: Path) -> None:
    selection = Selection(
        keep=("kept",),
        include=frozenset({"included"}),
        only=frozenset({Kind.NETWORK, Kind.FLOATING_IP}),
        older_than=Seconds(3600),
    )
    reviewed = plan(CLOUD, selection, project_id="p", project="demo", now=PLANNED_AT)
    put(root, f"{PLANS}/{reviewed.digest}.json", to_saved(reviewed), 0o600)
