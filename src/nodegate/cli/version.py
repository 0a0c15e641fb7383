"""`nodegate version`."""

from __future__ import annotations

import platform
from contextlib import suppress
from datetime import UTC, datetime

from nodegate import __version__
from nodegate.cli.common import output
from nodegate.cli.common.options import AsJson
from nodegate.common.errors import Unsafe
from nodegate.haproxy.runtime.binary import find_haproxy


def version(as_json: AsJson = False) -> None:
    """Print the versions of nodegate, Python, and the HAProxy that would be started."""
    haproxy = None
    with suppress(Unsafe):  # no suitable HAProxy
        haproxy = find_haproxy()
    versions = {
        "nodegate": __version__,
        "python": platform.python_version(),
        "haproxy": haproxy and haproxy.version,
    }
    if as_json:
        fault = haproxy and haproxy.age_warning(datetime.now(UTC).date())
        output.print_json({**versions, "haproxy_fault": fault})
        return
    for name, text in versions.items():
        print(f"{name} {text or 'not found'}")
