"""Installs Debian packages, among them the HAProxy that nodegate prefers to its bundled one."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from nodegate.errors import Unavailable
from nodegate.haproxy.runtime.binary import is_accepted
from nodegate.host.commands import COMMAND_ENV, run, unit_property
from nodegate.host.survey import Survey

HAPROXY_UNIT = "haproxy.service"
"""The package's own service, which nodegate does not use."""

DPKG_JOURNAL = Path("/var/lib/dpkg/updates")
"""dpkg's journal, which has files while dpkg runs and after it was interrupted. apt then refuses to work."""

_UNATTENDED = ("env", "DEBIAN_FRONTEND=noninteractive")
_APT_OPTIONS = ("-o", "DPkg::Lock::Timeout=60", "-o", "DPkg::Options::=--force-confold")
_APT = (*_UNATTENDED, "apt-get", "--quiet", "--yes", *_APT_OPTIONS)
_CANDIDATE = re.compile(r"^ *Candidate: (?:\d+:)?(\d+\.\d\S*)$", re.MULTILINE)


def install_package(name: str) -> None:
    """Install a package, without removing any other. Raises Unavailable."""
    finish_interrupted()
    _update_package_lists()
    run(*_APT, "install", "--no-install-recommends", "--no-remove", name)


def finish_interrupted() -> None:
    """Complete an installation of packages that was interrupted, as by Ctrl-C."""
    if any(DPKG_JOURNAL.glob("[0-9]*")):
        with suppress(Unavailable):  # this fails if another dpkg is still running
            run(*_UNATTENDED, "dpkg", "--force-confold", "--configure", "--pending")


def _lacks_haproxy() -> bool:
    """True if this host has no HAProxy, and apt offers one that nodegate prefers to its own."""
    if shutil.which("haproxy", path=COMMAND_ENV["PATH"]):
        return False
    offered = _offered_version("haproxy")
    return offered is not None and is_accepted(offered)


def install_haproxy(report: Callable[[str], None]) -> None:
    """Install the distribution's HAProxy if nodegate prefers it. An existing one and its service are left alone."""
    if not _lacks_haproxy():
        return
    if Survey().has_unit(HAPROXY_UNIT) or unit_property(HAPROXY_UNIT, "SubState") == "running":
        report(
            f"the package haproxy would replace this host's {HAPROXY_UNIT}, so the bundled HAProxy is used"
        )
        return
    was_masked = unit_property(HAPROXY_UNIT, "UnitFileState") == "masked"
    run("systemctl", "mask", HAPROXY_UNIT)  # or the package would start an HAProxy of its own
    try:
        install_package("haproxy")
    except Unavailable as error:
        if not was_masked:
            run("systemctl", "unmask", HAPROXY_UNIT)
        report(
            f"the package haproxy cannot be installed, so the HAProxy that comes with nodegate is used: {error}"
        )
    else:
        report(f"the package haproxy is installed; its own {HAPROXY_UNIT} is masked")


def _offered_version(package: str) -> str | None:
    """Return the upstream version of the package that apt would install; None if there is none, or no apt."""
    policy = ("env", "LC_ALL=C", "apt-cache", "policy", package)
    with suppress(Unavailable):
        found = _CANDIDATE.search(run(*policy))
        # A new image has no package lists yet.
        if found is None:
            _update_package_lists()
            found = _CANDIDATE.search(run(*policy))
        return found and found[1]
    return None


def _update_package_lists() -> None:
    # Ignore a failure: apt fails if any one repository does, but the needed lists may still have been updated.
    with suppress(Unavailable):
        run(*_APT, "update")
