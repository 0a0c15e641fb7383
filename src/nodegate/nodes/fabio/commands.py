"""Routes as Fabio lists them: `GET /api/routes` as JSON and as route commands."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from pydantic import BaseModel, ConfigDict, Field

from nodegate.model.routes import Route, Target, shares


class RouteRow(BaseModel):
    """One target of one route, in Fabio's format. `weight` is its current share, 0 to 1. `rate1` and `pct99` exist
    for compatibility and are always 0, as in Fabio."""

    model_config = ConfigDict(frozen=True)

    service: str
    host: str
    path: str
    src: str
    dst: str
    opts: str
    weight: float
    tags: list[str] | None = Field(None, description="the service's other tags; omitted if there are none")
    cmd: str = "route add"
    rate1: int = 0
    pct99: int = 0


def rows(routes: Iterable[Route], excluded: Iterable[str] = ()) -> list[RouteRow]:
    """One row per target, in Fabio's order: by host, then path. Nodes in `excluded` are omitted."""
    by_host = sorted(_by_path(routes), key=lambda route: route.host)
    return [
        RouteRow(
            service=target.service,
            host=route.host,
            path=route.path,
            src=route.host + route.path,
            dst=target.url,
            opts=target.options,
            weight=weight,
            tags=list(target.tags) or None,
        )
        for route, target, weight in _targets(by_host, excluded)
    ]


def commands(routes: Iterable[Route], excluded: Iterable[str] = ()) -> str:
    """Format the routes as Fabio's commands: `route add SERVICE SOURCE URL [weight W] [tags "…"] [opts "…"]`.

    Lines are sorted by host, descending, so routes that match any host come last. The nodes in `excluded`, and targets
    that get no requests, are omitted.
    """
    by_host = sorted(_by_path(routes), key=lambda route: route.host, reverse=True)
    lines = []
    for route, target, share in _targets(by_host, excluded):
        if share <= 0:
            continue
        line = f"route add {target.service} {route.host}{route.path} {target.url}"
        if target.weight:
            line += f" weight {target.weight:.4f}"
        if target.tags:
            tags = ",".join(map(_replace_quotes, target.tags))
            line += f' tags "{tags}"'
        if target.options:
            line += f' opts "{_replace_quotes(target.options)}"'
        lines.append(line)
    return "\n".join(lines) + "\n"


def _by_path(routes: Iterable[Route]) -> list[Route]:
    return sorted(routes, key=lambda route: route.path, reverse=True)


def _targets(routes: Iterable[Route], excluded: Iterable[str]) -> Iterator[tuple[Route, Target, float]]:
    hidden = frozenset(excluded)
    for route in routes:
        targets = [target for target in route.targets if target.node_id not in hidden]
        for target, share in zip(targets, shares(targets), strict=True):
            yield route, target, share


def _replace_quotes(text: str) -> str:
    """Replace double quotes with single ones, because route commands cannot escape them."""
    return text.replace('"', "'")
