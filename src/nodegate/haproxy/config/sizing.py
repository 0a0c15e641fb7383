"""Fits HAProxy's threads, buffers and connections to the resources that it is granted."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from nodegate.base.process.resources import Resources
from nodegate.haproxy.config.frontend.listeners import RESERVED_CONNECTIONS
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.model import Traffic
from nodegate.settings.sections import GatewaySettings, Settings

MIB = 2**20

MAX_THREADS = 64
"""The most threads that HAProxy supports in one thread group."""

MEMORY_PER_THREAD = 128 * MIB
"""Bytes of granted memory that are required for each HAProxy thread, when the number of threads is chosen
automatically. A thread needs over 1 MiB in every worker, old ones included, plus its cache of buffers."""

MAX_HOT_MIB = 8
"""The largest size of each HAProxy thread's cache of free buffers, in MiB. HAProxy's default of 512 KiB holds only ten
buffers of the size that a policy needs; further ones move back and forth between threads."""

HOT_SHARE = 1 / 128
"""The share of the granted memory that the buffer caches of all HAProxy threads may use together."""

OWN_FILES = 60
"""Open files for HAProxy's listeners, pipes and runtime socket."""

SPARE_FILE_SHARE = 1 / 5
"""The share of the open-file limit that is reserved for health checks and idle connections to nodes, if the limit is
too low for `gateway.maxconn`."""


def trips_of(traffic: Mapping[str, Traffic]) -> int:
    """Return how many times an ordinary request may pass through HAProxy, each time on a separate connection. That is
    twice if the internal frontend that rewrites requests sets any pool's Host header."""
    return 2 if any(each.rewrites_host for each in traffic.values()) else 1


def process_lines(options: GatewaySettings, resources: Resources, trips: int = 1) -> Iterator[Words]:
    """The `global` lines that depend on the machine."""
    yield words("maxconn", trips * (options.maxconn + RESERVED_CONNECTIONS))
    # HAProxy otherwise exits at startup unless the open-file limit covers the worst case: all connections in use, plus
    # a health check of every server.
    yield words("no", "strict-limits")
    threads = options.threads or min(resources.usable_cores, max(1, resources.memory // MEMORY_PER_THREAD))
    # Set `nbthread` only if the operator, or a CPU or memory limit, restricts the threads. Otherwise HAProxy's own
    # choice is better, because it keeps to one NUMA node.
    if options.threads or threads < min(resources.cores, MAX_THREADS):
        yield words("nbthread", threads)
    hot_mib = int(resources.memory * HOT_SHARE / threads / MIB)
    yield words("tune.memory.hot-size", min(MAX_HOT_MIB, max(1, hot_mib)) * MIB)


def files_needed(maxconn: int, servers: int = 0, trips: int = 1) -> int:
    """Return the number of open files that HAProxy needs: two for each connection in each of a request's `trips`
    through HAProxy, one for each server's health check, and `OWN_FILES`."""
    return 2 * trips * (maxconn + RESERVED_CONNECTIONS) + OWN_FILES + servers


def fitted_maxconn(maxconn: int, open_files: int | None, trips: int = 1) -> int:
    """Return `maxconn`, lowered if necessary to fit the open-file limit. The result ignores the number of servers,
    whose health checks need files too. Otherwise adding a node would change `maxconn`, which needs a reload."""
    if open_files is None or files_needed(maxconn, trips=trips) <= open_files:
        return maxconn
    usable = int(open_files * (1 - SPARE_FILE_SHARE)) - files_needed(0, trips=trips)
    return max(1, usable // (2 * trips))


def fitted(settings: Settings, resources: Resources, trips: int = 1) -> Settings:
    """Return the settings with `gateway.maxconn` lowered to fit the open-file limit. The connection limits of single
    clients are derived from that value too."""
    maxconn = fitted_maxconn(settings.gateway.maxconn, resources.open_files, trips)
    return settings.model_copy(update={"gateway": settings.gateway.model_copy(update={"maxconn": maxconn})})


def file_warning(
    options: GatewaySettings, open_files: int | None, servers: int, trips: int = 1
) -> str | None:
    """Return a warning with a remedy if HAProxy's open-file limit is too low, otherwise None."""
    needed = files_needed(options.maxconn, servers, trips)
    if open_files is None or needed <= open_files:
        return None
    effect = "so connections may fail under full load"
    if (maxconn := fitted_maxconn(options.maxconn, open_files, trips)) < options.maxconn:
        effect = f"so it accepts only {maxconn:,} connections"
    remedy = "raise the hard limit (`ulimit -Hn`, or a container's `nofile`), and restart the gateway"
    if not options.start_haproxy:
        remedy = (
            "run `sudo nodegate install` or raise LimitNOFILE, and restart nodegate-haproxy at a quiet time"
        )
    return (
        f"HAProxy's limit of open files is {open_files:,}, but gateway.maxconn and the nodes need {needed:,}, "
        f"{effect}: {remedy}"
    )
