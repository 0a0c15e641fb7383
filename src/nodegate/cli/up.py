"""`nodegate up`, `haproxy`, `down` and `install`: run the gateway, here or as services of this host."""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import os
import shlex
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Argument, Exit, Option

from nodegate.base.net.addresses import host_port, split_host_port
from nodegate.base.net.families import own_families
from nodegate.base.net.listener import bind_listener
from nodegate.base.process.error_output import queue_stderr, unblock_output
from nodegate.base.process.heap import long_lived, use_one_arena
from nodegate.base.text.redaction import shown_url
from nodegate.cli.shared.options import DaemonOptions, JsonOptions, State
from nodegate.cli.shared.plain import note
from nodegate.daemon.state import SERVICE_STATE, StateDir, default_state_dir
from nodegate.errors import Conflict, Unavailable
from nodegate.monitoring.telemetry.logs import configure_logging

if TYPE_CHECKING:
    from nodegate.settings.sections import Settings

SERVICE = DaemonOptions(state=SERVICE_STATE)
"""Selects the gateway that runs as this host's service."""

ConfigFile = Annotated[
    Path | None,
    Option(
        "--config",
        "-c",
        metavar="FILE",
        help="Configuration file, such as nodegate.toml (default: the built-in settings).",
    ),
]
NodeOption = Annotated[
    list[str] | None,
    Option(
        "--node",
        metavar="[KIND=]URL",
        help="URL of a node, such as http://192.0.2.1:8545. Its kind is detected unless you give it, as in evm=URL. Repeatable.",
    ),
]
SourceOption = Annotated[
    list[str] | None,
    Option(
        "--source",
        metavar="URL",
        help="Service discovery URL, such as docker:///run/docker.sock. Repeatable.",
    ),
]
Listen = Annotated[
    list[str] | None, Option("--listen", metavar="HOST:PORT", help="Listen address for clients. Repeatable.")
]
AdminAddress = Annotated[
    str | None,
    Option("--admin", metavar="HOST:PORT", help="Listen address of the admin API and the dashboard."),
]
Ipv6Fallback = Annotated[
    bool,
    Option(
        "--ipv6-fallback",
        envvar="NODEGATE_IPV6_FALLBACK",
        help="Let the host * listen on IPv6 too if the network has no IPv4, or if cluster.address is an IPv6 address.",
    ),
]
JsonLog = Annotated[bool, Option("--log-json", help="Write the log as JSON lines.")]


def up(
    config: ConfigFile = None,
    node: NodeOption = None,
    source: SourceOption = None,
    listen: Listen = None,
    admin: AdminAddress = None,
    ipv6_fallback: Ipv6Fallback = False,
    state: State = None,
    log_json: JsonLog = False,
    verbose: Annotated[
        bool, Option("--verbose", "-v", help="Log at debug level, which includes every change to HAProxy.")
    ] = False,
) -> None:
    """Run the gateway in the foreground.

    Ctrl-C stops nodegate and its HAProxy. SIGTERM stops only nodegate, as for an upgrade: HAProxy keeps serving,
    and the next `nodegate up` takes it over. SIGHUP reloads the configuration file.
    """
    signal.signal(
        signal.SIGHUP, lambda *_: None
    )  # ignore SIGHUP until the daemon installs its handler, after the slow imports
    with long_lived():
        from nodegate.cli.shared.detection import mixed_chains, mixed_chains_text, with_kinds
        from nodegate.cli.shared.kinds import use_config_kinds
        from nodegate.cli.shared.settings import settings_for
        from nodegate.daemon.config_source import ConfigSource
        from nodegate.daemon.wiring import run
        from nodegate.haproxy.runtime.adoption import require_adoptable
        from nodegate.settings.listeners import fit_listeners

    use_one_arena()
    faulthandler.enable(STDERR_DESCRIPTOR)  # a crash of the interpreter would otherwise leave no trace
    queue_stderr()
    if any(shown_url(text) != text for text in node or []):
        note(
            "a key in --node was briefly visible in the list of processes, which all users of this machine can read. Keep it in "
            'a file instead: in nodegate.toml, set url = "https://HOST/{key}" and key = "file:/etc/nodegate/keys/NAME"'
        )
    use_config_kinds(config, os.environ)
    found = with_kinds(node or [])
    if chains := mixed_chains(found):
        note(
            f"{mixed_chains_text(chains)}. For a pool for each chain, run `nodegate init` with the same --node options, "
            "then `nodegate up -c nodegate.toml`"
        )
    nodes = [each.text for each in found]
    directory = state or default_state_dir(os.environ)

    def read() -> Settings:
        given = settings_for(
            config,
            os.environ,
            state=directory,
            nodes=nodes,
            sources=source or [],
            listen=listen or [],
            admin=admin,
        )
        return fit_listeners(given, own_families(), ipv6_fallback=ipv6_fallback)

    settings = read()
    file = None
    if config:
        file = config.expanduser().absolute()
    reloadable = None
    if file and file.is_file():  # a pipe can be read only once
        reloadable = ConfigSource(file, read)
    configure_logging(as_json=log_json, level=logging.DEBUG if verbose else logging.INFO)
    require_adoptable(directory, is_service=not settings.gateway.start_haproxy)
    restart_command = []
    if reloadable or not file:
        arguments: dict[str, Sequence[object]] = {
            "--config": [file],
            # Pass the detected kinds too, so that a restart need not probe nodes that may be down by then.
            "--node": nodes,
            "--source": source or [],
            "--listen": listen or [],
            "--admin": [admin],
            "--state": [directory.absolute()],
        }
        flags = {"--ipv6-fallback": ipv6_fallback, "--log-json": log_json, "--verbose": verbose}
        restart_command = _up_command(arguments, flags)
    try:
        run(
            settings,
            directory,
            announce=lambda lines: note("\n".join(lines)),
            source=reloadable,
            registry_config=file if reloadable and "NODEGATE_REGISTRY__URL" not in os.environ else None,
            restart_command=restart_command,
        )
    except Conflict as error:
        if options := _second_gateway_options(settings, directory):
            raise Conflict(f"{error}\nto run a second gateway, add: {options}") from error
        raise


def _up_command(options: Mapping[str, Sequence[object]], flags: Mapping[str, bool]) -> list[str]:
    """The command line of `nodegate up`, without the options whose value is None."""
    command = [sys.executable, "-P", "-m", "nodegate", "up"]  # -P: import nothing from the working directory
    for option, values in options.items():
        for value in values:
            if value is not None:
                command += [option, str(value)]
    return [*command, *(flag for flag, is_set in flags.items() if is_set)]


def haproxy(config: ConfigFile = None, state: State = None) -> None:
    """Run the gateway's HAProxy in the foreground, for a service manager.

    HAProxy starts with the last configuration in the state directory, including its nodes. If there is none, it
    starts without nodes, and the next `nodegate up` adds them. With `gateway.start_haproxy = false`, only this
    command starts HAProxy. `nodegate install` sets up both as systemd services.
    """
    from nodegate.cli.shared.settings import settings_for
    from nodegate.haproxy.runtime.driver import HaproxyDriver
    from nodegate.settings.listeners import fit_listeners

    directory = state or default_state_dir(os.environ)
    settings = fit_listeners(settings_for(config, os.environ, state=directory), own_families())
    unblock_output()  # HAProxy's request threads write warnings, and must not block
    HaproxyDriver(settings, directory).become()


def down(state: State = None) -> None:
    """Stop nodegate and its HAProxy. Succeeds if neither is running."""
    from nodegate.daemon.wiring import shut_down

    print(asyncio.run(shut_down(state or default_state_dir(os.environ))))


STDERR_DESCRIPTOR = 2

READY_TIMEOUT = 30.0
"""Seconds to wait for the gateway to become healthy before its status is shown anyway."""


def install(
    file: Annotated[
        Path | None,
        Argument(help="Configuration file to copy to /etc/nodegate (default: keep the installed one)."),
    ] = None,
    force: Annotated[
        bool, Option("--force", help="Replace an existing configuration. A copy is kept.")
    ] = False,
    adopt: Annotated[
        list[str] | None,
        Option(
            "--adopt", metavar="PATH", help="Let the services use something that is in the way. Repeatable."
        ),
    ] = None,
    give_up: Annotated[
        list[str] | None,
        Option(
            "--give-up",
            metavar="PATH",
            help="Replace something that is in the way. A copy is kept. Repeatable.",
        ),
    ] = None,
) -> None:
    """Install and start nodegate and its HAProxy as systemd services. Needs root.

    If nodegate is in a home directory, which services cannot read, it is copied to /opt/nodegate. Run this command
    again after an upgrade; HAProxy keeps serving meanwhile. It ends by showing the gateway's status, with exit code
    1 if there is a problem.

    If something that nodegate did not make is in the way, it changes nothing and lists your choices.
    """
    from nodegate.cli.status import status
    from nodegate.host.services import install as install_services
    from nodegate.host.takeover import Answers
    from nodegate.host.versions import upgrade_advice

    install_services(
        file,
        replace=force,
        answers=Answers(adopt=adopt or (), give_up=give_up or ()),
        report=note,
        responds=partial(wait_until_healthy, SERVICE),
    )
    try:
        status(options=JsonOptions(state=SERVICE_STATE))
    finally:
        if advice := upgrade_advice("install"):
            note(advice)
    if advice:
        raise Exit(1)


def wait_until_healthy(gateway: DaemonOptions) -> bool:
    """Wait until the gateway is healthy and has no pending changes, or until the timeout. False if it never responded."""
    deadline = time.monotonic() + READY_TIMEOUT
    status = None
    while time.monotonic() < deadline:
        with suppress(Unavailable):
            status = gateway.client().status()
            if status.state == "ok" and not status.changes:
                break
        time.sleep(0.2)
    return status is not None


def _second_gateway_options(settings: Settings, directory: Path) -> str:
    """Suggest options for a second gateway: a free state directory and free ports. Empty if nothing conflicts."""
    args = []
    if StateDir(directory).is_locked():
        args = ["--state", f"{directory}-2"]
    admin = (settings.gateway.admin,)
    listen = settings.gateway.listen
    reserved = {split_host_port(address)[1] for address in (*admin, *listen)}
    for option, addresses in (("--admin", admin), ("--listen", listen)):
        free = tuple(free_address(address, reserved) for address in addresses)
        if free != addresses:
            args += [arg for address in free for arg in (option, address)]
    return shlex.join(args)


def free_address(address: str, reserved: set[int]) -> str:
    """Return `address` if its port is free, and otherwise with the next free port that is not in `reserved`. The chosen
    port is added to `reserved`."""
    host, port = split_host_port(address)
    for number in (
        port,
        *(other for other in range(port + 1, min(port + 20, 65536)) if other not in reserved),
    ):
        with suppress(Conflict):
            bind_listener(free := host_port(host, number), key="", advice="").close()
            reserved.add(number)
            return free
    return address
