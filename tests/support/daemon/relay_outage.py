"""A gateway whose relay cannot be reached."""

from __future__ import annotations

import psutil

from support.gateway import Gateway


async def cut_off_relay(gateway: Gateway) -> None:
    """The daemon is killed too, or it would start another relay."""
    await gateway.kill()
    for each in psutil.process_iter(["cmdline"]):
        line = " ".join(each.info["cmdline"] or ())
        if "nodegate.relay" in line and str(gateway.state) in line:
            each.kill()
