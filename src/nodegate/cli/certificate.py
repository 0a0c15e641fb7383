"""`nodegate certificate`: obtains or installs the gateway's TLS certificate."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated

import typer
from typer import Argument, Option

from nodegate.base.text.formats import iso
from nodegate.cli.shared.options import State
from nodegate.daemon.state import default_state_dir
from nodegate.host.certificate import GatewayPaths, is_superseded, request
from nodegate.host.certificate import install as install_own
from nodegate.model import Instant

certificate = typer.Typer(
    no_args_is_help=True, help="Get the gateway's TLS certificate from Let's Encrypt, or install your own."
)

Config = Annotated[Path, Option("--config", "-c", metavar="FILE", help="The gateway's configuration file.")]
CONFIG = Path("/etc/nodegate/nodegate.toml")


@certificate.command("get")
def get(
    *,
    names: Annotated[list[str], Argument(metavar="NAME", help="Host names that resolve to this gateway.")],
    email: Annotated[str | None, Option(metavar="ADDRESS", help="Contact email address for the CA.")] = None,
    server: Annotated[
        str | None, Option(metavar="URL", help="ACME directory URL (default: Let's Encrypt).")
    ] = None,
    config: Config = CONFIG,
    state: State = None,
) -> None:
    """Get a certificate from Let's Encrypt with certbot, which also renews it.

    By running this command you accept the CA's terms of service. The names must resolve to this host, and its port
    80 must reach `gateway.acme`.
    """
    _print_result(request(names, _paths(config, state), email=email, server=server))


@certificate.command("install")
def install(
    *,
    files: Annotated[
        list[Path],
        Argument(metavar="FILE", help="Certificate chain and private key in PEM format, in one file or two."),
    ],
    config: Config = CONFIG,
    state: State = None,
) -> None:
    """Validate your own certificate and install it for the gateway."""
    paths = _paths(config, state)
    # certbot sets this variable when it runs this command as its deploy hook.
    if (renewed := os.environ.get("RENEWED_LINEAGE")) and is_superseded(Path(renewed), paths):
        print("the gateway keeps its certificate, which has other names")
        return
    _print_result(install_own(files, paths))


def _paths(config: Path, state: Path | None) -> GatewayPaths:
    return GatewayPaths(config=config, state=state or default_state_dir(os.environ))


def _print_result(expiry: Instant | None) -> None:
    until = ""
    if expiry is not None:
        until = f", which is valid until {iso(expiry)}"
    print(f"the gateway serves with this certificate within 10 seconds{until}")
