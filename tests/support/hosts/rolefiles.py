"""The modules that the provisioning role runs on a host, and their input."""

from __future__ import annotations

import grp
import os
import pwd
from pathlib import Path
from typing import Any

from nodegate.host.provision.run import ROLE

FILES = ROLE / "roles/nodehost/files"
MODULES = (
    "facts",
    "private",
    "record",
    "neighbours",
    "sshd",
    "firewalls",
    "listeners",
    "answers",
    "existing",
    "refusals",
    "consul",
    "state",
)


def put(root: Path, path: str, text: str = "", mode: int = 0o644) -> None:
    place = root / path.lstrip("/")
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_text(text)
    place.chmod(mode)


def item(content: str | None = "a\n", **values: Any) -> dict[str, Any]:
    me = {"owner": pwd.getpwuid(os.getuid()).pw_name, "group": grp.getgrgid(os.getgid()).gr_name}
    return {
        "path": "/etc/x",
        "mode": "0644",
        **me,
        **({} if content is None else {"content": content}),
        **values,
    }


def wanted(**values: Any) -> dict[str, Any]:
    return {
        "admin": "root",
        "admin_keys": [],
        "own_key": "",
        "ssh_from": [],
        "ssh_port": 19522,
        "guarded": [],
        "openings": [],
        "trusted_interfaces": [],
        "needs": {"programs": {}, "interfaces": []},
        "part_units": [],
        "parts": [],
        "answers": {"keep": [], "adopt": [], "give_up": []},
        "neighbours": {},
        "local": False,
        "consul": {},
        "certificate": {},
        "sudo_file": "/etc/sudoers.d/nodehost-root",
        "sshd_file": "/etc/ssh/sshd_config.d/00-nodehost.conf",
        **values,
    }
