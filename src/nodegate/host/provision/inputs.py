"""Reads the files that the fleet file references: keys, Tor exit addresses and uploads with their digests."""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
import zipfile
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import chain
from pathlib import Path
from typing import TypeVar

from nodegate.base.documents.lines import KeyPath, explain_json_error
from nodegate.base.files.pem import check_plain
from nodegate.base.files.text import UnusableFile, read_bytes, read_text, text_of
from nodegate.errors import BadDocument, Fault
from nodegate.host.provision.acl import policies
from nodegate.host.provision.document import Fleet
from nodegate.host.provision.downloads import Report, downloaded_files
from nodegate.host.provision.gateway_config import completed, is_completed
from nodegate.host.provision.kinds import KINDS
from nodegate.host.provision.reading import FleetFile
from nodegate.host.provision.rebased import TOOL
from nodegate.host.provision.rotation import Rotation
from nodegate.host.provision.secrets import Secrets, load_secrets, secrets_path
from nodegate.host.provision.wheel import own_wheel
from nodegate.settings.load import load_settings
from nodegate.settings.sections import Settings

T = TypeVar("T")
_KEY = re.compile(r"((?:ssh|ecdsa|sk-ssh|sk-ecdsa)-[a-z0-9@.-]+) ([A-Za-z0-9+/=]{40,})( [^\x00-\x1f]*)?")

MAX_DIFF_BYTES = 1 << 16
"""Files of this many bytes or more are not diffed."""
OWN = "nodegate that runs here"
"""The key in `Inputs.uploads` for the wheel of the running nodegate."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Upload:
    """A local file that is uploaded unchanged. `text` is used for diffs, and is empty for large or binary files."""

    path: Path
    sha256: str
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """The loaded files that a fleet file references.

    `keys` are the administrator's public keys, and `own_key` is the public part of `ssh.key` (None: unknown). `uploads`
    is keyed by each file's name in the fleet file."""

    keys: tuple[str, ...]
    own_key: str | None
    tor4: tuple[str, ...]
    tor6: tuple[str, ...]
    uploads: Mapping[str, Upload]
    settings: Settings | None
    gossip_key: str
    config: str = ""
    """The text of nodegate.toml, if the fleet file adds settings to it."""
    secrets: Secrets | None = None
    """The secrets of the Consul cluster, if provisioning builds one."""
    rotation: Rotation | None = None
    """The progress of replacing the hosts' Consul secrets with `secrets`; None if no such rotation is running."""


def read_inputs(
    source: FleetFile, folder: Path, report: Report = lambda _: None, *, rotates: bool = False
) -> Inputs:
    """Load all files that the fleet file references.

    `folder` receives generated files and must outlive the upload. `report` announces each download. Missing Consul
    secrets are generated but not saved. With `rotates`, replacements for all Consul secrets are generated too.

    Raises BadDocument with every missing or invalid file, and Unavailable if nodegate's own wheel cannot be built."""
    fleet = source.fleet
    gateway = source.fleet.gateway
    consul = source.fleet.consul
    faults: list[Fault] = []
    downloaded = downloaded_files(source, folder / "downloaded", report)

    def read(key: KeyPath, name: str | None, parse: Callable[[Path], T]) -> T | None:
        """Load the file named at `key`. Errors are collected, so that the operator sees them all at once."""
        try:
            if name is None:
                return None
            return parse(downloaded.get(name) or source.path(name))
        except BadDocument as error:
            faults.extend(error.faults)
        except OSError as error:
            faults.append(source.document.fault(key, f"{error.filename} cannot be read: {error.strerror}"))
        except UnusableFile as error:
            faults.append(source.document.fault(key, f"{name}: {error}"))
        return None

    keys = [
        read(("ssh", "keys", number), name, _public_keys) or () for number, name in enumerate(fleet.ssh.keys)
    ]
    tor = read(("firewall", "tor_exits"), fleet.firewall.tor_exits, _addresses) or ()
    found = {
        name: read(key, name, partial(_checked_upload, key, fleet)) for key, name in _upload_names(source)
    }
    uploads = {name: upload for name, upload in found.items() if upload is not None}
    config = gateway.config if gateway else None
    settings = read(("gateway", "config"), config, lambda path: load_settings(path, {}))
    config_text = read(("gateway", "config"), config, read_text) if settings and is_completed(fleet) else ""
    secret = consul.gossip_key if consul else None
    gossip = read(("consul", "gossip_key"), secret, read_text)
    if consul is not None and consul.ca in uploads:
        read(("consul", "ca"), consul.ca, lambda path: check_plain(path, "Consul"))
    own = read(("ssh", "key"), fleet.ssh.key, own_key)
    if faults:
        raise BadDocument(faults)
    if is_completed(fleet):
        settings = _completed_settings(source, config_text or "", folder)
    if gateway is not None and gateway.own_extras is not None:
        uploads[OWN] = _upload(own_wheel(folder, releases=source.folder))
    return Inputs(
        keys=tuple(dict.fromkeys(chain(*keys))),
        own_key=own,
        settings=settings,
        gossip_key=(gossip or "").strip(),
        config=config_text or "",
        secrets=_secrets(source, rotates=rotates),
        uploads=uploads,
        tor4=tuple(str(item) for item in tor if item.version == 4),
        tor6=tuple(str(item) for item in tor if item.version == 6),
    )


def _completed_settings(source: FleetFile, text: str, folder: Path) -> Settings:
    """Parse the nodegate.toml `text` as the fleet's first gateway will get it, with paths as on that host.

    The result stands for all gateways, because their settings differ only in addresses."""
    fleet = source.fleet
    host = next(iter(fleet.running("gateway")), fleet.hosts[0])
    file = folder / "nodegate.toml"
    file.write_text(completed(text, fleet, host), "utf-8")
    try:
        settings = load_settings(file, {}, try_files=False)
    except BadDocument as error:
        problems = "; ".join(f"{fault.key}: {fault.message}" for fault in error.faults)
        raise source.fault(
            ("gateway", "config"), f"conflicts with what this file implies: {problems}"
        ) from error
    gateway = settings.gateway
    if gateway.tls_certificate is not None and gateway.tls_certificate.is_relative_to(folder):
        on_host = "/etc/nodegate" / gateway.tls_certificate.relative_to(folder)
        gateway = gateway.model_copy(update={"tls_certificate": on_host})
    return settings.model_copy(update={"gateway": gateway})


def _secrets(source: FleetFile, *, rotates: bool) -> Secrets | None:
    fleet = source.fleet
    if fleet.consul is None or not fleet.servers:
        return None
    return load_secrets(
        secrets_path(source.file),
        datacenter=fleet.consul.datacenter,
        servers=fleet.consul.servers,
        tokens=policies(fleet),
        rotates=rotates,
    )


def own_key(path: Path) -> str | None:
    """Derive the public key, without its comment; None if that needs a passphrase."""
    with path.open("rb"):
        pass  # report a missing or unreadable file here; ssh-keygen would blame the format
    process = subprocess.run(
        ["ssh-keygen", "-y", "-P", "", "-f", str(path)],
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )
    public = path.with_name(path.name + ".pub")
    if process.returncode == 0:
        text = process.stdout
    elif (raw := read_bytes(path)) != text_of(raw).encode() or not raw.endswith(b"\n"):
        raise UnusableFile(
            "ssh cannot read the key as it was saved: it needs Unix line ends, also after the last line, "
            "and no byte-order mark"
        )
    elif public.exists():
        text = read_text(public)
    else:
        return None
    found = _KEY.match(text)
    if found is None:
        return None
    return f"{found[1]} {found[2]}"


def _public_keys(path: Path) -> list[str]:
    found = []
    for number, line in enumerate(read_text(path).splitlines(), start=1):
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        if _KEY.fullmatch(text) is None:
            if _KEY.search(text):
                message = (
                    "a key with options: remove the options (firewall.ssh_from says where SSH may come from)"
                )
            else:
                message = "not a public key (a private one must never be named here)"
            raise BadDocument.at(str(path), message, line=number)
        found.append(text)
    if not found:
        raise BadDocument.at(str(path), "holds no public key")
    return found


def _addresses(path: Path) -> list[IPv4Address | IPv6Address]:
    found = set()
    faults = []
    for number, line in enumerate(read_text(path).splitlines(), start=1):
        text = line.partition("#")[0].strip()
        if not text:
            continue
        try:
            found.add(ip_address(text))
        except ValueError:
            message = f"{text[:60]!r} is not an IP address"
            faults.append(Fault(file=str(path), line=number, key="", message=message))
    if faults:
        raise BadDocument(faults[:20])
    return sorted(found, key=lambda item: (item.version, int(item)))


def _upload_names(source: FleetFile) -> list[tuple[KeyPath, str]]:
    fleet = source.fleet
    names: list[tuple[KeyPath, str | None]] = []
    if fleet.node is not None:
        names += [(("node", "jar"), fleet.node.jar), (("node", "program"), fleet.node.program)]
        names += [(("node", "files", remote), local) for remote, local in fleet.node.files.items()]
        if fleet.node.snapshot is not None:
            names.append((("node", "snapshot"), TOOL))
    if fleet.gateway is not None:
        names.append((("gateway", "config"), fleet.gateway.config))
        names += [(("gateway", "files", remote), local) for remote, local in fleet.gateway.files.items()]
        names.append((("gateway", "package"), fleet.gateway.wheel))
    if fleet.consul is not None:
        names += [(("consul", "binary"), fleet.consul.binary), (("consul", "ca"), fleet.consul.ca)]
    return [(key, name) for key, name in names if name is not None]


def _checked_upload(key: KeyPath, fleet: Fleet, path: Path) -> Upload:
    """Prepare an upload. Raises UnusableFile if the node could not start with it."""
    upload = _upload(path)
    if key == ("node", "jar"):
        check_jar(path)
    elif fleet.node is not None and key[:2] == ("node", "files"):
        check_settings(fleet.node.kind, path, upload.text)
    return upload


def _upload(path: Path) -> Upload:
    with path.open("rb") as stream:
        digest = hashlib.file_digest(stream, "sha256")
        stream.seek(0)
        start = stream.read(MAX_DIFF_BYTES)
    text = ""
    if len(start) < MAX_DIFF_BYTES and b"\0" not in start:
        with suppress(UnicodeDecodeError):
            text = start.decode()
    return Upload(path=path, sha256=digest.hexdigest(), text=text)


MANIFEST = "META-INF/MANIFEST.MF"


def check_jar(path: Path) -> None:
    """Raise UnusableFile for a file that `java -jar` would not start."""
    try:
        with zipfile.ZipFile(path) as jar:
            manifest = jar.read(MANIFEST)
    except (zipfile.BadZipFile, KeyError):
        with path.open("rb") as stream:
            start = stream.read(40).decode(errors="replace")
        raise UnusableFile(f"not a jar, it begins with {start!r}: download the file itself again") from None
    if b"Main-Class:" not in manifest:
        message = "this jar has no program in it (no Main-Class): take the one that the project releases"
        raise UnusableFile(message)


def check_settings(kind: str, path: Path, text: str) -> None:
    """Raise UnusableFile for settings that the node could not read. `text` is empty for large or binary files."""
    if kind not in KINDS or not path.suffix or path.suffix != KINDS[kind].settings:
        return
    if path.suffix == ".yaml" and not text:
        raise UnusableFile("no text in UTF-8 of less than 64 kB, as the node's settings are")
    if path.suffix != ".json" or not text:
        return
    if text.startswith("\ufeff"):
        message = "it begins with a byte-order mark, and HORNET reads none: save it as UTF-8 without one"
        raise UnusableFile(message)
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        raise UnusableFile(f"not JSON: {explain_json_error(error)}", error.lineno) from None
