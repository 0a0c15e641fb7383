"""`nodegate init`: writes a first configuration file."""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

from pydantic import AfterValidator
from typer import Argument, Option

from nodegate.base.chains import has_trait
from nodegate.base.files import write
from nodegate.base.files.private import write_private
from nodegate.base.net.addresses import ipv4_part
from nodegate.base.net.families import separates_families
from nodegate.cli.shared.both_apis import split_grpc_only, with_grpc
from nodegate.cli.shared.detection import NamedNode, mixed_chains, mixed_chains_text, with_kinds
from nodegate.cli.shared.kinds import use_config_kinds
from nodegate.cli.shared.output import ask, note
from nodegate.cli.shared.settings import settings_for
from nodegate.errors import BadDocument, Conflict
from nodegate.health.formats import format_chain
from nodegate.policy.values import KEY_BYTES, key_hash
from nodegate.settings.alerts import url_fault
from nodegate.settings.checks import ClientAddress
from nodegate.settings.nodes import NodeSettings
from nodegate.settings.pools import PoolSettings, routes_of
from nodegate.settings.sections import Settings

LISTEN = "[::]:14267"
"""Default listen address: all addresses of both families, since a gateway serves other hosts."""

LOCAL_LISTEN = "127.0.0.1:14267"
"""The default instead if a node has a provider's key, whose quota anybody could otherwise spend."""

VALIDATOR_POLICY = "beacon-policy.toml"


def init(
    file: Annotated[Path, Argument(metavar="FILE", help="Configuration file to write.")] = Path(
        "nodegate.toml"
    ),
    node: Annotated[
        list[str] | None,
        Option(
            metavar="[KIND=]URL",
            help="URL of a node. Its kind is detected unless you give it, as in evm=URL. Repeatable.",
        ),
    ] = None,
    listen: Annotated[
        str | None,
        Option(
            metavar="HOST:PORT",
            help=f"Listen address for clients (default: {LISTEN}, or {LOCAL_LISTEN} if a node has a provider's key).",
        ),
    ] = None,
    alerts: Annotated[
        str, Option(metavar="URL", help="Webhook URL for alerts, such as a Slack webhook.")
    ] = "",
    force: Annotated[bool, Option("--force", help="Overwrite FILE if it exists.")] = False,
) -> None:
    """Write a first configuration file.

    Prompts for the nodes, the listen address and an alert webhook, and probes the nodes to detect their kinds and
    chains. With --node, there are no prompts. For beacon nodes, it also writes a policy with a key for your validator
    client.
    """
    _require_free(file, force=force)
    use_config_kinds(file, os.environ)
    if node:
        nodes = with_kinds(node, with_grpc=True)
        if alerts and (fault := url_fault(alerts)):
            raise BadDocument.at("--alerts", fault)
    else:
        nodes = ask("Node URLs, separated by spaces", _Nodes)
        question = "Listen address for clients (HOST:PORT; [::] means all addresses)"
        listen = ask(question, ClientAddress, listen or _default_listen(nodes))
        alerts = ask("Webhook URL for alerts, such as a Slack webhook (empty for none)", _Webhook, alerts)
    settings = first_settings(nodes, listen or _default_listen(nodes))
    if chains := mixed_chains(nodes):
        pools = (
            f"{name} at {routes_of(name, pool)[0]} for {format_chain(pool.chain)}"
            for name, pool in settings.pools.items()
            if pool.chain is not None
        )
        note(f"{mixed_chains_text(chains)}. Each chain gets its own pool: {', '.join(pools)}")
    settings = _with_validator_key(settings, file.with_name(VALIDATOR_POLICY), force=force)
    text = document(settings, alerts)
    # Keep the file private if it holds a webhook URL or a node's API key. The URL lets anybody post alerts, and the key
    # lets anybody spend the node's quota.
    secret = bool(alerts) or any(node.key for node in settings.nodes)
    if secret:
        write_private(file, text)
    else:
        write(file, text)
    note(f"Wrote {file}. Start the gateway with: nodegate up -c {file}")


def _require_free(file: Path, *, force: bool) -> None:
    if file.exists() and not force:
        raise Conflict(f"{file} already exists; use --force to overwrite it, or give another file name")


def _default_listen(nodes: Sequence[NamedNode]) -> str:
    # No provider takes a key without TLS, whereas an own Bitcoin node does.
    if not any(node.key and node.url.startswith("https:") for node in first_settings(nodes, LISTEN).nodes):
        return LISTEN
    note("A node has a provider's key. Before you serve other hosts, set `key_required = true` in [gateway].")
    return LOCAL_LISTEN


def _with_validator_key(settings: Settings, policy: Path, *, force: bool) -> Settings:
    """Give the beacon pools a policy with a new API key, without which no client may set a fee recipient."""
    kinds = {node.pool: node.kind for node in settings.nodes if has_trait(node.kind, "registrations")}
    if not kinds:
        return settings
    _require_free(policy, force=force)
    secret = secrets.token_hex(KEY_BYTES)
    write(
        policy, f'kind = "{min(kinds.values())}"\n\n[keys.validator]\nhash = "{key_hash(secret.encode())}"\n'
    )
    note(f"Wrote {policy}. Append this key to the URL in your validator client; it is shown only once:")
    print(f"/{secret}")
    pools = {name: settings.pool(name).model_copy(update={"policy": Path(policy.name)}) for name in kinds}
    return settings.model_copy(update={"pools": {**settings.pools, **pools}})


def first_settings(nodes: Sequence[NamedNode], listen: str) -> Settings:
    """The settings for a new gateway. Raises BadDocument."""
    named, grpc_only = split_grpc_only(nodes)
    texts = [each.text for each in named]
    settings = settings_for(None, {}, nodes=texts, listen=listeners_for(listen), chains=mixed_chains(named))
    return with_grpc(settings, named, grpc_only)


def listeners_for(listen: str) -> list[str]:
    """The addresses to bind for `listen`. On hosts where `[::]` accepts only IPv6, an IPv4 address is added."""
    if ipv4_part(listen) != listen and separates_families():
        return [listen, ipv4_part(listen)]
    return [listen]


def document(settings: Settings, alerts: str) -> str:
    """Format nodegate.toml with the listener, pools and nodes of `settings`, and the webhook `alerts` if given."""
    text = json.dumps  # a JSON string is a valid TOML string
    gateway = f"""\
# nodegate's configuration. To apply a change, run `nodegate config check FILE` and `nodegate reload`.
# All settings and their defaults are listed in docs/reference/settings.md.

[gateway]
# Listen addresses for clients, and a PEM file with the certificate chain and key for HTTPS.
# The host [::] means all IPv6 and IPv4 addresses, and * only those of IPv4.
listen = {text(list(settings.gateway.listen))}
# tls_certificate = "gateway.pem"
# Dashboard and admin API; keep them off the internet.
admin = {text(settings.gateway.admin)}
"""
    pools = (_pool(name, pool) for name, pool in settings.pools.items())
    slack = (urlsplit(alerts).hostname or "").endswith(".slack.com")
    channel = f"""\
# Test it with: nodegate alerts test
[alerts.channels.chat]
kind = {text("slack" if slack else "webhook")}
url = {text(alerts)}
"""
    sections = [gateway, *pools, *map(_node, settings.nodes)]
    if alerts:
        sections.append(channel)
    return "\n".join(sections)


def _pool(name: str, pool: PoolSettings) -> str:
    lines = [f"[pools.{name}]"]
    if pool.upstream_path:
        lines += ["# Path of the API on the nodes.", f"upstream_path = {json.dumps(pool.upstream_path)}"]
    if pool.chain is not None:
        lines += ["# Only nodes on this chain serve.", f"chain = {json.dumps(pool.chain)}"]
    if pool.policy is not None:
        lines += [
            "# Rules and API keys in addition to the shipped policy.",
            f"policy = {json.dumps(str(pool.policy))}",
        ]
    if pool.grpc:
        lines += [
            "# Serve the nodes' gRPC at the same address. Their label `grpc` has its port.",
            "grpc = true",
        ]
    return "\n".join([*lines, ""])


def _node(node: NodeSettings) -> str:
    text = json.dumps
    headers = ", ".join(f"{name} = {text(value)}" for name, value in node.headers.items())
    lines = [f"url = {text(node.url)}", f"kind = {text(node.kind)}", f"pool = {text(node.pool)}"]
    if labels := ", ".join(f"{name} = {text(value)}" for name, value in node.labels.items()):
        lines.append(f"labels = {{{labels}}}")
    if headers:
        lines.append(f"headers = {{{headers}}}")
    if node.key is not None:
        lines.append(f"key = {text(node.key)}")
    return "\n".join(["[[nodes]]", *lines, ""])


def _detect_nodes(text: str) -> list[NamedNode]:
    """Detect the kind of the node at each URL in the space-separated `text`. Raises ValueError if there is no URL, a
    URL is invalid, or a node does not respond."""
    if not text:
        raise ValueError("enter at least one URL, such as http://192.0.2.1:8545")
    try:
        nodes = with_kinds(text.split(), with_grpc=True)
        settings_for(None, {}, nodes=[each.text for each in nodes])
    except BadDocument as error:
        raise ValueError("; ".join(fault.message for fault in error.faults)) from error
    return nodes


def _webhook(text: str) -> str:
    if text and (fault := url_fault(text)):
        raise ValueError(fault)
    return text


_Nodes = Annotated[str, AfterValidator(_detect_nodes)]
_Webhook = Annotated[str, AfterValidator(_webhook)]
