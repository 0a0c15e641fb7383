"""The order in which a fleet's hosts are provisioned, so that Consul keeps its quorum. Pure.

The order is derived from a dry run. It shows which hosts will change, join the cluster or request a certificate.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from nodegate.host.provision.document import Fleet, Host
from nodegate.host.provision.events import HostOutcome, HostReport

JOIN = "join"
CERTIFY = "certificate"
OTHER_SECRETS = "other_secrets"


class Stage(NamedTuple):
    """Hosts that are provisioned at the same time."""

    hosts: tuple[Host, ...]
    gets_certificates: bool = False
    is_required: bool = False
    """If true, the later stages do not run after one of these hosts has failed."""
    is_joining: bool = False
    """True if the hosts are servers that have yet to join the cluster, and may have to wait for each other."""


def needs_stages(fleet: Fleet) -> bool:
    return bool(fleet.servers) or (fleet.gateway is not None and fleet.gateway.domain is not None)


def why_not_begin(fleet: Fleet, preview: Mapping[str, HostReport], *, rotates: bool = False) -> str | None:
    """The reason to change no host at all, judging by each host's dry run in `preview`; None if the run can begin."""
    for name, report in preview.items():
        # This host has other Consul secrets than the secrets file. Going on would revoke the tokens that it uses.
        if OTHER_SECRETS in report.pending_steps:
            return f"waits until the file of secrets fits {name}"
        if rotates and not report.is_well:
            return f"a rotation needs every host, and waits for {name}"
    return why_no_cluster(fleet, preview)


def why_no_cluster(fleet: Fleet, preview: Mapping[str, HostReport]) -> str | None:
    """The reason to refuse a run that would bootstrap the cluster with only some of its servers, or None."""
    ready = [host.name for host in fleet.servers if host.name in preview and preview[host.name].is_well]
    joining = [name for name in ready if JOIN in preview[name].pending_steps]
    absent = [host.name for host in fleet.servers if host.name not in ready]
    if joining and joining == ready and absent:
        return (
            f"Consul has no working cluster yet, and a new one also needs {', '.join(absent)} in the same run"
        )
    return None


def stages(fleet: Fleet, hosts: Sequence[Host], preview: Mapping[str, HostReport]) -> list[Stage]:
    """Group the hosts that the dry run `preview` would change into stages, which are provisioned one after another.

    Running Consul servers go first, because their firewalls must admit a new server. They go one at a time, to keep the
    quorum. Certificates are requested last, because the ACME challenge may arrive at any of the gateways."""
    changing = [host for host in hosts if preview[host.name].outcome is HostOutcome.CHANGED]
    servers = [host for host in changing if host in fleet.servers]
    joining = tuple(host for host in servers if JOIN in preview[host.name].pending_steps)
    found = [
        *(Stage((host,), is_required=True) for host in servers if host not in joining),
        Stage(joining, is_required=True, is_joining=True),
        Stage(tuple(host for host in changing if host not in servers)),
        Stage(
            tuple(host for host in changing if CERTIFY in preview[host.name].pending_steps),
            gets_certificates=True,
        ),
    ]
    return [stage for stage in found if stage.hosts]
