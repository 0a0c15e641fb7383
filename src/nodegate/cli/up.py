"""`nodegate up`, `haproxy`, `down` and `install`: run the gateway, here or as services of this host."""

from __future__ import annotations

import asyncio
import os
import shlex
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Argument, Option

from nodegate.cli.common.options import DaemonOptions, JsonOptions, State
from nodegate.cli.common.output import note
from nodegate.cli.status import status
from nodegate.common.addresses import host_port, split_host_port
from nodegate.common.errors import Conflict, Unavailable
from nodegate.common.redaction import without_secrets
from nodegate.gateway.daemon.state import StateDir, default_state_dir
from nodegate.monitoring.telemetry.logs import configure_logging
from nodegate.web.api.listen import bound

if TYPE_CHECKING:
    from nodegate.common.settings import Settings

ConfigFile = Annotated[
    Path | None,
    Option(
        "--config",
        "-c",
        metavar="FILE",
        help="Configuration file, such as nodegate.toml (default: built-in settings).",
    ),
]
NodeOption = Annotated[
    list[str] | None,
    Option(
        "--node", metavar="[KIND=]URL",
        help="A node to start with, such as iri=http://192.0.2.1:14265; without KIND it is detected. Repeatable."
    )
]  # fmt: skip
SourceOption = Annotated[
    list[str] | None,
    Option(
        "--source", metavar="URL", help="What lists nodes, such as docker:///run/docker.sock. Repeatable."
    ),
]
Listen = Annotated[
    list[str] | None, Option("--listen", metavar="ADDR", help="Address for clients, HOST:PORT. Repeatable.")
]
AdminAddress = Annotated[
    str | None, Option("--admin", metavar="ADDR", help="Address of the admin API, HOST:PORT.")
]
JsonLog = Annotated[bool, Option("--log-json", help="Write the log as JSON lines.")]


def up(
    config: ConfigFile = None,
    node: NodeOption = None,
    source: SourceOption = None,
    listen: Listen = None,
    admin: AdminAddress = None,
    state: State = None,
    log_json: JsonLog = False,
) -> None:
    """Run the gateway in the foreground.

    Ctrl-C stops it and its HAProxy. A termination signal, as a service manager sends it for an upgrade,
    stops only nodegate: HAProxy keeps serving, and the next `nodegate up` takes it over.
    """
    from nodegate.cli.common.detection import mixed_chains, mixed_chains_text, with_kinds
    from nodegate.cli.common.settings import settings_for
    from nodegate.gateway.wiring import run

    if any(without_secrets(text) != text for text in node or []):
        note(
            "a key in --node stood in the list of processes, which all users of this machine can read, until now. Keep it in "
            'a file: in nodegate.toml, url = "https://HOST/{key}" and key = "file:/etc/nodegate/keys/NAME"'
        )
    found = with_kinds(node or [])
    if chains := mixed_chains(found):
        note(
            f"{mixed_chains_text(chains)}. For a pool for each chain, run `nodegate init` with the same --node options, "
            "then `nodegate up -c nodegate.toml`"
        )
    nodes = [each.text for each in found]
    settings = settings_for(
        config, os.environ, nodes=nodes, sources=source or [], listen=listen or [], admin=admin
    )
    configure_logging(as_json=log_json)
    directory = state or default_state_dir(os.environ)
    try:
        run(settings, directory, announce=lambda lines: note("\n".join(lines)))
    except Conflict as error:
        if options := _options_beside(settings, directory):
            raise Conflict(f"{error}\nfor a gateway beside the one that runs, add: {options}") from error
        raise


def haproxy(config: ConfigFile = None, state: State = None) -> None:
    """Run the gateway's HAProxy in the foreground, for a service manager.

    HAProxy starts with the last configuration in the state directory, nodes included, or else with an empty one that
    the next `nodegate up` fills. With `gateway.start_haproxy = false`, only this command starts and stops HAProxy.
    `nodegate install` sets up both as services of systemd.
    """
    from nodegate.cli.common.settings import settings_for
    from nodegate.haproxy.runtime.driver import HaproxyDriver

    settings = settings_for(config, os.environ)
    HaproxyDriver(settings, state or default_state_dir(os.environ)).become()


def down(state: State = None) -> None:
    """Stop nodegate and its HAProxy. It is no error if nothing runs."""
    from nodegate.gateway.wiring import shut_down

    print(asyncio.run(shut_down(state or default_state_dir(os.environ))))


STATE = Path("/var/lib/nodegate")
PATIENCE = 30.0
"""Seconds that a gateway may take until all is well, before its status is shown as it is."""


def install(
    file: Annotated[
        Path | None,
        Argument(metavar="[FILE]", help="nodegate.toml to copy to /etc/nodegate (default: the one that is there).")
    ] = None,
    force: Annotated[bool, Option("--force", help="Replace a configuration that is there.")] = False,
) -> None:  # fmt: skip
    """Run nodegate and its HAProxy as services of this host. Needs root and systemd.

    nodegate is copied to /opt/nodegate if it lies in a home directory, where services may not read. Run it again after an
    upgrade: HAProxy serves on meanwhile. Shows the gateway's status in the end, with its exit code: 1 when something is wrong.
    """
    from nodegate.tools.host.services import install as install_services

    install_services(file, replace=force, say=note)
    _wait_for(DaemonOptions(state=STATE))
    status(options=JsonOptions(state=STATE))


def _wait_for(gateway: DaemonOptions) -> None:
    """Until all is well and HAProxy has every change, or patience ends."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(Unavailable), gateway.client() as daemon:
            status = daemon.status()
            if status.state == "ok" and not status.changes:
                return
        time.sleep(0.2)


def _options_beside(settings: Settings, directory: Path) -> str:
    """Options that give this gateway free places where another program has its own; empty if nobody has."""
    words = ["--state", f"{directory}-2"] if StateDir(directory).owner() is not None else []
    admin, listen = (settings.gateway.admin,), settings.gateway.listen
    own = {split_host_port(place)[1] for place in (*admin, *listen)}
    for option, places in (("--admin", admin), ("--listen", listen)):
        free = tuple(free_place(place, own) for place in places)
        if free != places:
            words += [word for place in free for word in (option, place)]
    return shlex.join(words)


def free_place(place: str, own: set[int]) -> str:
    """`place`, with the next port that nobody uses if its own is taken. Leaves out the ports in `own`, and adds to them."""
    host, port = split_host_port(place)
    for number in (port, *(other for other in range(port + 1, min(port + 20, 65536)) if other not in own)):
        with suppress(Conflict):
            bound(free := host_port(host, number), key="", advice="").close()
            own.add(number)
            return free
    return place
