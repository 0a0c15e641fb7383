"""`[registry]` and `[[sources]]`: the node registry and service discovery."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, SecretStr, model_validator

from nodegate.base.text.redaction import shown_url
from nodegate.model import Ownership
from nodegate.settings.checks import Kind, Name, Scalar, Section, checked_address

SQLITE = "sqlite"
SCHEMES = {"consul": "http", "consuls": "https", "http": "http", "https": "https"}
"""Consul's URL schemes: `consul://` is plain HTTP, `consuls://` TLS; Consul's own tools use http and https."""
REPLICATED = "gateways://"
"""The start of the URLs of a removed registry, which the gateways replicated among themselves. No gateway runs on it,
but `nodegate registry move` reads its stored copy."""
KUBERNETES = "kubernetes"
"""The scheme for a registry in the Kubernetes API."""

_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_KUBERNETES_URL = re.compile(rf"{KUBERNETES}://({_LABEL})(?:/({_LABEL}))?/?")


def _checked_registry_url(text: str) -> str:
    """Validate and normalise a registry URL: `sqlite`, kubernetes://NAMESPACE/NAME or consul://HOST:PORT. Consul's
    default port is 8500, or 8501 with TLS."""
    if text.lower().startswith(REPLICATED):
        return REPLICATED
    if text == SQLITE or _KUBERNETES_URL.fullmatch(text):
        return text
    if "@" in text:
        raise ValueError("the URL must not contain a user name or token; use token_file")
    if text.lower().startswith(f"{KUBERNETES}:"):
        raise ValueError(
            f"{text!r}: write kubernetes://NAMESPACE or kubernetes://NAMESPACE/NAME, each of at most 63 lower-case "
            "letters, digits and dashes"
        )
    parts = urlsplit(text)
    has_more_than_address = parts.path.strip("/") or parts.query or parts.fragment
    if parts.scheme not in SCHEMES or not parts.netloc or has_more_than_address:
        raise ValueError(f'{text!r} is neither "sqlite" nor an address such as consul://127.0.0.1:8500')
    default_port = "8500" if SCHEMES[parts.scheme] == "http" else "8501"
    port = ""
    if not re.search(r":[0-9]+$", parts.netloc):
        port = f":{default_port}"
    checked_address(parts.netloc + port)
    return f"{parts.scheme}://{parts.netloc}{port}"


def _as_list(value: object) -> object:
    """Split a string of comma-separated URLs into a list, as needed for a value from an environment variable. Other
    types are returned unchanged."""
    if not isinstance(value, str):
        return value
    if "@" in value:  # do not split a password at a comma: error messages would quote the pieces
        return [value]
    return [part.strip() for part in value.split(",") if part.strip()]


def _checked_service(text: str) -> str:
    try:
        name = text.format(kind="kind", pool="main")
    except (KeyError, IndexError, ValueError) as error:
        raise ValueError(f"{text!r}: the only placeholders are {{kind}} and {{pool}}") from error
    if re.fullmatch(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?", name) is None:
        raise ValueError(f"{text!r}: Consul DNS allows only letters, digits and dashes")
    return text


RegistryUrl = Annotated[str, AfterValidator(_checked_registry_url)]


class RegistrySettings(Section):
    """The registry, which stores the list of nodes: a local file, or a store that all gateways of a
    [cluster](guides/high-availability.md) share.

    `url` selects it:

    - `"sqlite"`: a file in the state directory.
    - `consul://HOST:PORT`, or `consuls://` for TLS: [Consul](guides/service-discovery.md#consul). Several addresses are tried in
      order, so list the local agent first.
    - `kubernetes://NAMESPACE/NAME`: the [Kubernetes API](reference/kubernetes-registry.md). `NAME` defaults to
      `nodegate`.
    """

    url: Annotated[tuple[RegistryUrl, ...], BeforeValidator(_as_list)] = Field((SQLITE,), min_length=1)
    """URL of the registry, or a list of URLs."""
    kubeconfig: Path | None = None
    """Credentials for a Kubernetes registry. If unset, nodegate tries the variable `KUBECONFIG`, the pod's service
    account, and `~/.kube/config`."""
    token: SecretStr | None = None
    """Consul's ACL token. Prefer `token_file` or the variable `CONSUL_HTTP_TOKEN`."""
    token_file: Path | None = None
    """File with Consul's ACL token. A changed file takes effect with the next request."""
    tls_ca: Path | None = None
    """CA bundle (PEM) that verifies Consul's certificate. If unset, the system's bundle is used."""
    tls_certificate: Path | None = None
    """PEM file with a client certificate and its key, if Consul requires one."""
    datacenter: str | None = Field(None, pattern=r"^[a-z0-9_-]+$")
    """Consul datacenter to read and write. If unset, it is the agent's own."""
    timeout: float = Field(5.0, gt=0, le=60)
    """Seconds to wait for a response from Kubernetes or Consul. After that, the next Consul address is tried."""
    services: tuple[str, ...] = ()
    """Names of the Consul services to watch, with `*` and `?` as wildcards. If empty, all are watched. Services
    without tags or metadata for nodegate are ignored."""
    service: Annotated[str, AfterValidator(_checked_service)] = "nodegate-{kind}"
    """Name of the Consul service under which `nodegate nodes add` registers a node. `{kind}` and `{pool}` are
    replaced by the node's kind and pool."""
    check: Literal["http", "script", "none"] = "http"
    """Consul check for the services that `nodegate nodes add` registers. `http` sends the kind's first probe request,
    `script` runs `nodegate check` (the agent needs `enable_script_checks`), and `none` relies on nodegate's own
    probes."""
    check_command: tuple[str, ...] = Field(("nodegate", "check"), min_length=1)
    """Command of the `script` check. The node's URL is appended to it."""
    check_interval: float = Field(10.0, ge=1, le=3600)
    """Seconds between two runs of the Consul check that `check` selects."""
    publish_verdict: bool = False
    """Publish the health state of each service of the local agent to Consul as a TTL check, so that Fabio, Traefik
    and Consul DNS follow nodegate's health checks."""
    verdict_ttl: float = Field(60.0, ge=3, le=3600)
    """Seconds after which the TTL check of `publish_verdict` turns critical unless nodegate refreshes it."""
    take_over_after: float = Field(60.0, ge=5, le=86400)
    """Seconds that a Consul agent must have been absent before another gateway takes over the nodes that
    `nodegate nodes add` had registered with that agent."""
    max_vanish: float = Field(0.5, ge=0, le=1)
    """Largest fraction of all service instances that may disappear from Consul at once. If more disappear, they are
    kept for `vanish_hold`."""
    vanish_hold: float = Field(30.0, ge=0, le=3600)
    """Seconds for which service instances are kept if more than `max_vanish` disappear at once, or if they were a
    pool's [last healthy nodes](guides/service-discovery.md#a-pools-last-nodes). Consul checks also keep their state this
    long after their agent restarts. 0 disables all of this."""

    @model_validator(mode="after")
    def _fits_together(self) -> Self:
        if len(self.url) > 1 and SQLITE in self.url:
            raise ValueError('url: "sqlite" cannot be combined with other URLs')
        if len(self.url) > 1 and self.kubernetes:
            raise ValueError("url: kubernetes:// cannot be combined with other URLs")
        if self.kubeconfig and not self.kubernetes:
            raise ValueError("kubeconfig: needs a kubernetes:// URL")
        if self.is_replicated and self.consul_urls:
            raise ValueError("url: Consul and gateways:// cannot be combined")
        if self.token is not None and self.token_file is not None:
            raise ValueError("token and token_file: set one of them")
        if len({SCHEMES[url.partition("://")[0]] for url in self.consul_urls}) > 1:
            raise ValueError("url: use TLS for all addresses or for none")
        return self

    @property
    def consul_urls(self) -> tuple[str, ...]:
        """Consul's base URLs, empty for other registries."""
        return tuple(url for url in self.url if url.partition("://")[0] in SCHEMES)

    @property
    def is_replicated(self) -> bool:
        """Whether the URL names the removed registry `gateways://`."""
        return REPLICATED in self.url

    @property
    def kubernetes(self) -> tuple[str, str] | None:
        """The Kubernetes namespace and the name of the gateway cluster, from the URL `kubernetes://NAMESPACE/NAME`.
        None for other registries."""
        found = next(filter(None, map(_KUBERNETES_URL.fullmatch, self.url)), None)
        return found and (found[1], found[2] or "nodegate")

    @property
    def base_urls(self) -> tuple[str, ...]:
        """Consul's base URLs, with `consul://` and `consuls://` replaced by `http://` and `https://`."""
        parts = (url.partition("://") for url in self.consul_urls)
        return tuple(f"{SCHEMES[scheme]}://{rest}" for scheme, _, rest in parts)


def _checked_source(text: str) -> str:
    scheme, mark, location = text.strip().partition("://")
    if not mark or not scheme or not location:
        raise ValueError(
            f"{shown_url(text)!r} is not a URL such as file:///etc/nodegate/nodes.csv or dns://NAME:PORT"
        )
    return f"{scheme.lower()}://{location}"


class SourceSettings(Section):
    """A [service discovery](guides/service-discovery.md) source, such as Kubernetes, Docker, DNS or a file. Keys
    that are not listed here are options of the source, which validates them."""

    model_config = ConfigDict(extra="allow")
    __pydantic_extra__: dict[str, Scalar | list[Scalar]]

    url: Annotated[str, AfterValidator(_checked_source)]
    """URL of the source, such as `kubernetes://NAMESPACE`. Plug-ins can add schemes."""
    pool: Name = "main"
    """Pool of the nodes for which the source names no pool."""
    kind: Kind | None = None
    """[Kind](reference/node-kinds.md) of the nodes for which the source names no kind. If unset, it is detected by
    probing."""
    ownership: Ownership | None = None
    """[Ownership](guides/nodes.md#state-whose-node-it-is) of all its nodes, whatever the source says about them."""

    @property
    def scheme(self) -> str:
        return self.url.partition("://")[0]

    @property
    def options(self) -> Mapping[str, Scalar | list[Scalar]]:
        return self.__pydantic_extra__ or {}
