"""`nodegate version`: prints the versions of nodegate, Python and HAProxy."""

from __future__ import annotations

import platform
from datetime import UTC, datetime

from nodegate import __version__
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.plain import print_json
from nodegate.haproxy.runtime.binary import NoHaproxy, find_haproxy


def version(as_json: AsJson = False) -> None:
    """Print the versions of nodegate, Python, and the HAProxy that would be started.

    It lists each HAProxy on the system that was passed over, with the reason.
    """
    try:
        haproxy = find_haproxy()
        passed_over = haproxy.passed_over
    except NoHaproxy as error:
        haproxy = None
        passed_over = error.passed_over
    versions = {
        "nodegate": __version__,
        "python": platform.python_version(),
        "haproxy": haproxy and haproxy.version,
    }
    if as_json:
        fault = haproxy and haproxy.age_warning(datetime.now(UTC).date())
        print_json(versions | {"haproxy_fault": fault, "haproxy_passed_over": list(passed_over)})
        return
    for name, text in versions.items():
        print(f"{name} {text or 'not found'}")
    for reason in passed_over:
        print(f"passed over: {reason}")
