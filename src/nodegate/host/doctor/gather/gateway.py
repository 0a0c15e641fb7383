"""Gateway facts: keepalived, HAProxy, nodegate, and their sockets, secrets and certificates."""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, read, run, show
from nodegate.host.doctor.gather.process import node_unit

_STATES = ("/var/lib/nodegate", "/root/.local/state/nodegate")
_CERTIFICATES = (
    "/etc/letsencrypt/live/*/fullchain.pem",
    "/etc/nodegate/*.pem",
    "/etc/haproxy/*.pem",
    "/etc/haproxy/certs/*.pem",
)
_SECRETS = ("/etc/nodegate/*", "/etc/consul.d/*", "/etc/keepalived/keepalived.conf", "/etc/haproxy/haproxy.cfg",
            "/etc/letsencrypt/live/*/privkey.pem")  # fmt: skip
_STATE_SECRETS = ("*token", "*registry.db", "config/*.pem")
_SECRET_KEYWORDS = re.compile(
    r"(?im)^[^#\n]*(?:pass(?:word|wd)?|token|secret|api_?key|auth_pass|jwt|private[_ ]key)\b|PRIVATE KEY-----"
)
_PEM = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")
_TLS_CERTIFICATE = re.compile(r'^\s*(?:tls_)?certificate\s*=\s*"([^"]+)"', re.MULTILINE)


def keepalived(_params: Mapping[str, Any]) -> dict[str, Any] | None:
    """keepalived's restart policy, virtual IPs and peers; None if keepalived is not in use.

    The IPs and peers are None if its configuration is unreadable."""
    facts = show("keepalived.service", "LoadState", "ActiveState", "Restart")
    if facts.get("LoadState") != "loaded":
        return None
    try:
        text = read("/etc/keepalived/keepalived.conf")
    except FileNotFoundError:
        if facts.get("ActiveState") != "active":
            return None
        text = ""  # keepalived runs with a configuration file at another path
    except OSError:
        text = None
    addresses = None
    peers = None
    if text is not None:
        addresses = _block(text, r"virtual_ipaddress(?:_excluded)?")
        peers = _block(text, "unicast_peer")
    return {"restart": facts.get("Restart", ""), "addresses": addresses, "peers": peers}


def _block(text: str, name: str) -> list[str]:
    """List the IP addresses in all `name { … }` blocks of a keepalived.conf, without suffixes such as `/24`."""
    blocks = re.findall(name + r"\s*\{([^}]*)\}", re.sub(r"[#!].*", "", text))
    words = (line.split() for block in blocks for line in block.splitlines())
    return [line[0].partition("/")[0] for line in words if line]


def versions(_params: Mapping[str, Any]) -> dict[str, str | None]:
    """The installed versions of `nodegate` and `haproxy`; None if not installed."""
    if output := _optional_output("nodegate", "version", "--json"):
        found = json.loads(output)
        return {name: found.get(name) for name in ("nodegate", "haproxy", "haproxy_fault")}
    first = _optional_output("haproxy", "-v").split("\n")[0]
    number = re.search(r"version (\S+)", first)
    if number:
        haproxy_version = number.group(1)
    else:
        haproxy_version = first or None
    return {"nodegate": None, "haproxy": haproxy_version}


def _optional_output(*command: str) -> str:
    """The command's output; empty if it is not installed."""
    try:
        return run(*command)
    except Unknown as error:
        if "not installed" in str(error):
            return ""
        raise


def sockets(params: Mapping[str, Any]) -> list[dict[str, Any]]:
    """List the Unix control sockets of HAProxy and nodegate, with their paths and permission bits.

    Each entry also says whether a parent directory keeps other users away from the socket."""
    states = [*_STATES, *params.get("states", ())]
    found: list[dict[str, Any]] = []
    for line in read("/proc/net/unix").splitlines()[1:]:
        path = line.split()[-1]
        ours = "haproxy" in path or any(path.startswith(f"{state}/") for state in states)
        if path.startswith("/") and ours and not any(item["path"] == path for item in found):
            found.append(_socket(Path(path)))
    return [item for item in found if item["mode"] is not None]


def dominant_client(params: Mapping[str, Any]) -> list[str] | None:
    """The addresses from which nearly all of a gateway's requests come; None if no gateway's state is readable."""
    maps = []
    for state in (*_STATES, *params.get("states", ())):
        with suppress(OSError):
            maps.append(read(f"{state}/haproxy/maps/dominant-client.map"))
    if not maps:
        return None
    return re.findall(r"^(\S+) proxy$", "\n".join(maps), re.MULTILINE)


def _socket(path: Path) -> dict[str, Any]:
    """Describe a socket. It is `shielded` if a parent directory denies access."""
    try:
        mode: int | None = stat.S_IMODE(path.stat().st_mode)
    except PermissionError:
        return {"path": str(path), "mode": 0, "shielded": True}
    except OSError:  # the socket's path belongs to another mount namespace
        mode = None
    above = [folder for folder in path.parents if folder.exists()]
    shielded = any(not folder.stat().st_mode & 0o001 for folder in above)
    return {"path": str(path), "mode": mode, "shielded": shielded}


def secrets(params: Mapping[str, Any]) -> dict[str, Any]:
    """Find files with secrets. `files` has the path and mode of each; `closed` lists those this user cannot read."""
    patterns = [*_SECRETS, *params.get("secrets", ())]
    for state in (*_STATES, *params.get("states", ())):
        patterns += [f"{state}/{name}" for name in _STATE_SECRETS]
    with suppress(Unknown):
        patterns += node_unit(params)["environment_files"]
    found = []
    closed = []
    for path in _matching(patterns):
        try:
            mode = path.stat().st_mode
            if stat.S_ISREG(mode) and (path.suffix in {".db", ""} or _SECRET_KEYWORDS.search(read(path))):
                found.append({"path": str(path), "mode": stat.S_IMODE(mode)})
        except PermissionError:
            closed.append(str(path))  # unreadable is the desired state
    return {"files": found, "closed": closed}


def certificates(params: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The path and public chain of every certificate file, or the reason why it is unreadable."""
    patterns = [*_CERTIFICATES, *params.get("certificates", ())]
    with suppress(OSError):
        patterns += _TLS_CERTIFICATE.findall(read("/etc/nodegate/nodegate.toml"))
    found: list[dict[str, Any]] = []
    for path in _matching(patterns):
        try:
            chain = _PEM.findall(read(path))
        except OSError as error:
            found.append({"path": str(path), "unknown": f"needs root: {error.strerror}"})
            continue
        if chain:
            found.append({"path": str(path), "chain": chain})
    reason = "is not there, or in a directory closed to this user"
    missing = [path for path in params.get("certificates", ()) if not _matching([path])]
    return found + [{"path": path, "unknown": reason} for path in missing]


def _matching(patterns: Iterable[str]) -> list[Path]:
    found: dict[str, Path] = {}
    for pattern in filter(os.path.isabs, patterns):
        with suppress(OSError):
            found.update({os.path.realpath(path): path for path in Path("/").glob(pattern.lstrip("/"))})
    return list(found.values())
