"""Package facts from apt or dnf. Only their local lists are read; nothing is downloaded."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Mapping
from glob import glob
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, pairs, programs, run

_APT_LISTS = "/var/lib/apt/lists"
"""apt's package lists. The directory's mtime is that of the last download, while the files have the server's mtimes."""
_DNF_LISTS = "/var/cache/*dnf*/*/repodata/*"
_APT_READ_ONLY = ("-o", "Dir::Cache::pkgcache=", "-o", "Dir::Cache::srcpkgcache=")
_DNF_QUERY = ("dnf", "--cacheonly", "--quiet", "--setopt=*.skip_if_unavailable=False", "repoquery")


def haproxy_package(_params: Mapping[str, Any]) -> dict[str, Any] | None:
    """The packaged HAProxy's `version` and the state of its updates; None if no HAProxy is from a package.

    The state is either `unknown` with a reason, or:
    - `update`: the pending version, or None;
    - `offered`: whether a repository has the installed version;
    - `lists_age`: the seconds since the package lists changed.
    """
    for path in programs("haproxy"):
        for owner, updates in ((_deb_owner, _apt_updates), (_rpm_owner, _dnf_updates)):
            if package := owner(os.path.realpath(path)):
                version = run(path, "-v").split()[2]
                try:
                    return {"version": version, **updates(package)}
                except Unknown as error:
                    return {"version": version, "unknown": str(error)}
    return None


def _deb_owner(path: str) -> str | None:
    if not programs("dpkg-query"):
        return None
    found = re.search(r"(?m)^(\S+): /", run("dpkg-query", "--search", path, ok=(0, 1)))
    return found[1] if found else None


def _rpm_owner(path: str) -> str | None:
    if not programs("rpm"):
        return None
    text = run("rpm", "--query", "--queryformat", "name=%{NAME}\n", "--file", path, ok=(0, 1))
    return pairs(text).get("name")


def _apt_updates(package: str) -> dict[str, Any]:
    text = run("apt-cache", *_APT_READ_ONLY, "policy", package)
    policy = pairs(text, ":")
    pending = policy["Candidate"] not in {policy["Installed"], "(none)"}
    # Find out whether a repository offers the installed version. `apt-cache policy` marks that version with `***`, and
    # lists its repositories on the next lines, before dpkg's status file.
    repository = re.search(r"(?m)^ \*\*\* .*\n.* Packages$", text)
    return {
        "update": policy["Candidate"] if pending else None,
        "offered": repository is not None,
        "lists_age": _age(_APT_LISTS),
    }


def _dnf_updates(package: str) -> dict[str, Any]:
    query = (*_DNF_QUERY, "--queryformat", "%{evr}\n")
    upgrades = run(*query, "--upgrades", "--latest-limit=1", package).split()
    installed = run(*query, "--installed", package).split()
    available = run(*query, "--available", package).split()
    return {
        "update": upgrades[0] if upgrades else None,
        "offered": any(version in available for version in installed),
        "lists_age": _age(_DNF_LISTS),
    }


def _age(pattern: str) -> float:
    times = [os.stat(path).st_mtime for path in glob(pattern)]
    if not times:
        raise Unknown("there are no package lists")
    return time.time() - max(times)
