"""The grammar of routing tags: `PREFIX [HOST]/PATH [OPTION...]`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.base.net.addresses import host_port
from nodegate.model.routes import Target, is_glob, to_regex
from nodegate.nodes.catalog import Instance
from nodegate.nodes.fabio import options
from nodegate.nodes.fabio.options import TagOptions


def target_of(tag: Tag, instance: Instance, tags: tuple[str, ...]) -> Target:
    """Build the entry that Fabio's routing table would have for this tag of `instance`. Targets are deduplicated,
    sorted and listed by that entry, as in Fabio.

    `tags` are the service's tags that are not for routing. The caller fills in the target's node and relative weight.
    """
    treatment = tag.options.treatment
    address = host_port(instance.address, instance.port)
    url = f"http://{address}/"
    weight = ""
    remaining = []
    for word in tag.text.split():
        name, _, value = word.partition("=")
        if word == "proto=https":
            url = f"https://{address}"
        elif name == "weight":
            weight = value
        elif name != "redirect":
            remaining.append(word)
        elif treatment.redirect is not None:
            code, _, url = value.partition(",")
            remaining.append(f"redirect={code}")
    command = f"route add {instance.service} {tag.host}{tag.path} {url}"
    if weight:
        command += f" weight {weight}"
    if tags:
        command += f' tags "{",".join(tags)}"'
    if remaining:
        command += f' opts "{" ".join(remaining)}"'
    if treatment.host == options.UPSTREAM:
        treatment = replace(treatment, host=address)
    return replace(
        tag.target,
        weight=tag.options.weight,
        service=instance.service,
        url=url,
        options=format_options(split_options(remaining)),
        tags=tags,
        command=command,
        treatment=treatment,
    )


def split_options(words: Sequence[str]) -> dict[str, str]:
    """Split `weight=0.2 strip=/a flag` into names and values. A bare name has an empty value; the last one wins."""
    parts = (word.partition("=") for word in words)
    return {name: value for name, _, value in parts}


def format_options(options: Mapping[str, str]) -> str:
    """Format options as Fabio lists them, sorted by name."""
    return " ".join(f"{name}={value}" for name, value in sorted(options.items()))


_VARIABLE = re.compile(r"\$\{([^}]*)\}|\$([A-Za-z0-9_]+)")
_KEY = re.compile(r"[!-~]+")
_PORT = re.compile(r":[0-9]{1,5}")
_NO_NODE = Target(node_id="", pool="", kind="")


@dataclass(frozen=True, slots=True, kw_only=True)
class Tag:
    """A valid Fabio routing tag.

    `host` is lower-case, or empty to match any host. `path` starts with a slash. `text` is the tag's options as
    written, and `options` the parsed form. `warnings` has a message for each option that is not applied. `target` is
    the route's destination, which is a placeholder until the tag is bound to a service instance.
    """

    host: str
    path: str
    text: str
    options: TagOptions
    warnings: tuple[str, ...] = ()
    target: Target = _NO_NODE


def is_routing(tag: str, prefix: str) -> bool:
    """True for a routing tag; surrounding whitespace is ignored."""
    return tag.strip().startswith(prefix)


def other_tags(tags: Iterable[str], prefix: str) -> tuple[str, ...]:
    """The tags that are not for routing, in their order."""
    return tuple(tag for tag in (tag.strip() for tag in tags) if tag and not tag.startswith(prefix))


def parse(
    tag: str,
    *,
    prefix: str,
    datacenter: str = "",
    strict: bool = False,
    glob_hosts: bool = True,
    glob_paths: bool = False,
) -> Tag | str:
    """Parse a routing tag, or return the reason why it is unusable. Never raises."""
    words = tag.strip().removeprefix(prefix).split()
    if not words:
        return "it has neither host nor path"
    text = " ".join(words[1:])
    source = _VARIABLE.sub(lambda found: datacenter if (found[1] or found[2]) == "DC" else "", words[0])
    host, _, rest = source.partition("/")
    host = host.lower()
    path = f"/{rest}"
    parsed, warnings = options.parse_options(split_options(text.split()), strict=strict)
    error = _source_error(host, path, glob_hosts=glob_hosts, glob_paths=glob_paths)
    if error is not None:
        return error
    if glob_hosts and not strict and ":" in host and is_glob(host):
        return "a host pattern with a port is supported only with fabio.strict"
    if parsed is None:
        return "; ".join(warnings)
    return Tag(host=host, path=path, text=text, options=parsed, warnings=warnings)


def _source_error(host: str, path: str, *, glob_hosts: bool, glob_paths: bool) -> str | None:
    if host.startswith(":") or _PORT.fullmatch(host):
        return "routes of TCP ports are not supported: nodegate routes HTTP and HTTPS"
    if _KEY.fullmatch(host + path) is None:
        return "host and path must be printable ASCII; write other characters of a host in their xn-- form"
    if host.startswith(("#", "!", "~")) or '"' in host:
        return f"{host!r} is not a host name"
    for part, enabled in ((host, glob_hosts), (path, glob_paths)):
        if enabled and is_glob(part):
            try:
                to_regex(part)
            except ValueError as error:
                return str(error)
    return None
