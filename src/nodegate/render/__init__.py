"""Files for other programs, made from nodegate's settings: keepalived, Consul, systemd, Prometheus, Grafana. Pure.

Nothing here reads files, the clock or random numbers: secrets and generated values are passed in.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from nodegate.errors import BadDocument, Fault


@dataclass(frozen=True, slots=True, kw_only=True)
class Rendered:
    """A generated file. `path` is relative to the output directory; `install` is its path on the target machine."""

    path: str
    text: str
    install: str
    mode: int = 0o644


def unit_file(path: str, text: str) -> Rendered:
    """A systemd unit or drop-in."""
    return Rendered(path=path, install=f"/etc/systemd/system/{path}", text=text)


def raise_option_errors(errors: Iterable[tuple[str, str]]) -> None:
    """Raise BadDocument if there are any (option, message) pairs."""
    if found := [
        Fault(file="command line", line=None, key=option, message=message) for option, message in errors
    ]:
        raise BadDocument(found)
