"""Entry point of the gathering script: prints all facts as one JSON object."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from nodegate.host.doctor.gather import gateway, login, network, packages, process, running, system
from nodegate.host.doctor.gather.base import Gatherer, gather

GATHERERS: Mapping[str, Gatherer] = {
    each.__name__: each
    for each in (
        system.identity,
        system.time_service,
        system.time_synchronized,
        system.upgrades,
        system.reboot,
        system.disks,
        system.memory,
        system.journal,
        system.journal_kept,
        system.kernel,
        system.selinux,
        system.selinux_ssh_ports,
        login.ssh_config,
        login.ssh_listeners,
        login.ssh_daemon,
        login.ssh_keys,
        network.listeners,
        network.addresses,
        network.nftables,
        network.ufw,
        network.firewalld,
        network.firewall_at_boot,
        network.iptables,
        network.firewall_files_open,
        process.node,
        process.node_descriptors,
        process.node_sockets,
        process.node_unit,
        process.node_exposure,
        process.node_data,
        gateway.certificates,
        gateway.keepalived,
        gateway.versions,
        gateway.sockets,
        gateway.secrets,
        gateway.dominant_client,
        packages.haproxy_package,
        running.expected,
        running.units,
        running.answers,
    )
}
"""Each fact is named after its gatherer function."""


def main(params: Mapping[str, Any]) -> None:
    print(json.dumps(gather(GATHERERS, running.resolved(params))))
