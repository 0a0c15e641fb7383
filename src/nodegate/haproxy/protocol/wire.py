"""Runtime socket protocol: formats commands and parses replies. No I/O.

Sessions are interactive. HAProxy ends each reply with a prompt, which separates pipelined replies, and prefixes each
message with its severity, which distinguishes errors from successes without parsing the message.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from nodegate.errors import Malformed, Refused, Unsafe
from nodegate.haproxy.config.backend.server_names import node_entries, server_name
from nodegate.haproxy.config.backend.servers import Transport, address_of, server_options, target_address
from nodegate.haproxy.config.language.syntax import section_name
from nodegate.haproxy.contract.paths import NODES, map_reference
from nodegate.model import Heights, Server

SESSION_SETUP = ("prompt", "set severity-output number")
"""The commands that open each session on the runtime socket, and turn on prompts and severity prefixes. Both have an
empty reply."""

PROMPT = b"\n> "
MAX_PAYLOAD_BYTES = 8_000
"""Bytes of map entries per command, which must fit into one HAProxy buffer."""

SHOW_TABLE_SIZES = "show table"
SHOW_INFO = "show info"
SHOW_SERVERS = "show servers state"
SHOW_STAT = "show stat"
SHOW_FRONTENDS = "show stat -1 1 -1"
SHOW_PROCESSES = "show proc"
RELOAD = "reload"

_MESSAGE = re.compile(r"(?:\+ )*(?:\[(?P<severity>\d)\]: )?(?P<text>.*)", re.DOTALL)
_WARNING_SEVERITY = 4
"""The syslog severity of a warning. A reply from HAProxy with a lower number is an error."""
_UNWRITABLE = re.compile(r"[\x00-\x1f\x7f]|<<")
_MAP_WORD = re.compile(r"[!-~]+")
_MAP_VALUE = re.compile(r"[!-~]+(?: [!-~]+)*")
_FOUND_VALUE = re.compile(r' found=yes,.* value="([^"]*)"')
_TABLE = re.compile(r"([a-z]+/)?[a-z0-9_]+")


# ---- commands ------------------------------------------------------------------------------------------


def command_word(text: str) -> str:
    """Escape `text` as one command word. Raises Unsafe if it is empty, or contains a control character or `<<`, which
    HAProxy would take for the end of the command or the start of a payload."""
    if _UNWRITABLE.search(text) or not text:
        raise Unsafe(f"{text!r} cannot be written in a runtime command")
    return text.replace("\\", "\\\\").replace(" ", "\\ ").replace(";", "\\;")


def target(server: Server) -> str:
    """Return `BACKEND/NAME`, by which runtime commands address a server. Raises Unsafe for a name that is invalid in
    HAProxy."""
    return f"{section_name(server.backend)}/{server_name(server)}"


def add_server(server: Server, transport: Transport, number: int) -> tuple[str, ...]:
    """The commands that add a server, enable its health check and set its state. `number` is a server id that is unused
    in the backend. Raises Unsafe if the server's name or options are invalid."""
    options = " ".join(command_word(word) for word in server_options(server, transport))
    return (
        f"add server {target(server)} {target_address(server, transport)} {options} id {number}",
        f"enable health {target(server)}",
        *set_state(server),
    )


def update_node_map(
    servers: Iterable[Server], known: Mapping[str, str], key: str | None = None
) -> tuple[str, ...]:
    """The commands that enter these servers into HAProxy's map from server names to node ids.

    - `known`: the map's current entries. Only new and changed entries are sent, because HAProxy scans the whole map to
      replace one.
    - `key`: the secret for deriving the aliases that clients see in place of node ids; None if aliases are off."""
    names: dict[str, str] = {}
    for each in servers:
        names |= node_entries(each.backend, server_name(each), each.name, key)
    file = command_word(map_reference(NODES))
    new = {entry: node for entry, node in names.items() if entry not in known}
    changed = {entry: node for entry, node in names.items() if known.get(entry, node) != node}
    return (
        *(f"add map {file} <<\n{chunk}" for chunk in _chunks(map_lines(new))),
        *(f"set map {file} {command_word(entry)} {command_word(node)}" for entry, node in changed.items()),
    )


def set_state(server: Server) -> tuple[str, ...]:
    return (f"set server {target(server)} state {server.state.value}",)


def set_weight(server: Server) -> tuple[str, ...]:
    return (f"set server {target(server)} weight {server.weight}",)


def set_maxconn(server: Server) -> tuple[str, ...]:
    """The command that sets a server's limit on concurrent requests, where 0 means unlimited."""
    return (f"set maxconn server {target(server)} {server.maxconn or 0}",)


def set_address(server: Server) -> tuple[str, ...]:
    address_of(server)
    keyword = "check-addr" if server.rewritten else "addr"
    return (f"set server {target(server)} {keyword} {server.address} port {server.port}",)


def delete_server(server: Server) -> tuple[str, ...]:
    """The commands that delete a server. HAProxy refuses that while the server has connections, even idle ones. It
    closes idle ones only at the transition into maintenance. Setting the server to drain first forces that transition,
    even if it is in maintenance already."""
    name = target(server)
    return (f"set server {name} state drain", f"set server {name} state maint", f"del server {name}")


def worker_command(pid: int, command: str) -> str:
    """Route `command` to one worker through the master socket; a stopping worker has no socket of its own."""
    return f"@!{pid} {command}"


def show_map(name: str) -> str:
    return f"show map {command_word(map_reference(name))}"


def get_map(name: str, key: str) -> str:
    return f"get map {command_word(map_reference(name))} {command_word(key)}"


def map_value(reply: str) -> str | None:
    """Return the value in the reply to `get map`, or None if no entry matches."""
    match = _FOUND_VALUE.search(check_reply(reply))
    return match[1] if match else None


def prepare_map(name: str) -> str:
    """The command that opens a new, empty version of a map. `map_version` parses the reply."""
    return f"prepare map {command_word(map_reference(name))}"


def fill_map(name: str, version: int, entries: Mapping[str, str]) -> tuple[str, ...]:
    """The commands that fill a prepared map version with `entries` and commit it atomically. Raises Unsafe for an
    invalid entry."""
    file = command_word(map_reference(name))
    adds = [f"add map @{version} {file} <<\n{chunk}" for chunk in _chunks(map_lines(entries))]
    return (*adds, f"commit map @{version} {file}")


def map_lines(entries: Mapping[str, str]) -> tuple[str, ...]:
    """The lines of a map file, one per entry. Raises Unsafe for an invalid entry."""
    for key, value in entries.items():
        if _MAP_WORD.fullmatch(key) is None or key.startswith("#"):
            raise Unsafe(f"{key!r} cannot be a map's key: use printable ASCII without spaces")
        if _MAP_VALUE.fullmatch(value) is None:
            raise Unsafe(f"{value!r} cannot stand in a map: use printable ASCII, with single spaces at most")
    return tuple(f"{key} {value}" for key, value in entries.items())


def set_heights(pool: str, heights: Heights) -> str:
    """The command that sends a pool's head, finalized height and pruning boundaries to the guard. The pool's head must
    be known."""
    return f"nodegate heights {command_word(pool)} {encode_heights(heights)}"


def encode_heights(heights: Heights) -> str:
    """Encode a pool's block heights for the guard, as `HEAD|OLD|FIRST|OLD|FIRST|OLD|FIRST|FINAL|CACHEABLE`.

    The three pairs of OLD and FIRST are the pruning boundaries for state, blocks and receipts: only some nodes have the
    data below OLD, and none below FIRST. FINAL is the finalized height, and CACHEABLE the newest block that the
    persistent cache may serve. Each of these two is -1 if there is none."""
    final = (-1 if each is None else each for each in (heights.final, heights.cacheable))
    return "|".join(map(str, (heights.head, *heights.state, *heights.blocks, *heights.receipts, *final)))


SHOW_CACHE = "nodegate entries"
"""The command that lists the head cache's entries. `guard/cache/binding.lua` implements all of the cache's commands."""


SHOW_CACHE_STATS = "nodegate stats"


def set_cache_trust(pool: str, chain: int, distrusted: Iterable[int]) -> str:
    """The command that sends the head cache a pool's chain id (0 if unknown), and the server ids of the nodes whose
    responses must not be cached."""
    return f"nodegate trust {command_word(pool)} {','.join(map(str, (chain, *distrusted)))}"


def set_cache_state(pool: str, *numbers: int) -> str:
    """The command that updates the head cache's knowledge of a pool's chain, such as its height and block time, so that
    stale entries are invalidated. `PoolState` in `guard/cache/store.zig` lists the `numbers`."""
    return f"nodegate seen {command_word(pool)} {' '.join(map(str, numbers))}"


def set_cache_epoch(pool: str, number: int, first_height: int, until: float, *, allows_changing: bool) -> str:
    """The command that tells the head cache the current epoch of a pool's chain, for results that are cached until the
    epoch ends. `Epoch` in `guard/cache/epochs.zig` explains the arguments."""
    return f"nodegate epoch {command_word(pool)} {number} {first_height} {int(1000 * until)} {int(allows_changing)}"


def purge_cache_entries(method: str, text: str) -> str:
    """The command that deletes the head cache's entries for calls of `method` that contain `text`. An empty argument
    matches everything."""
    return f"nodegate forget {method.encode().hex()}|{text.encode().hex()}"


def show_table(name: str) -> str:
    return f"show table {_table(name)}"


def show_entry(name: str, key: str) -> str:
    return f"{show_table(name)} key {command_word(key)}"


def set_table(name: str, key: str, values: Mapping[str, int]) -> str:
    data = " ".join(f"data.{counter} {value}" for counter, value in values.items())
    return f"set table {_table(name)} key {command_word(key)} {data}"


def clear_table(name: str, key: str) -> str:
    return f"clear table {_table(name)} key {command_word(key)}"


def _table(name: str) -> str:
    if _TABLE.fullmatch(name) is None:
        raise Unsafe(f"{name!r} is no table's name")
    return name


def set_certificate(file: str, pem: str) -> tuple[str, ...]:
    """Stage a new certificate and key for the listener's `file`; `commit_certificate` activates them."""
    lines = [line.strip() for line in pem.splitlines() if line.strip()]
    return (f"set ssl cert {command_word(file)} <<\n" + "\n".join(lines) + "\n",)


def commit_certificate(file: str) -> str:
    """The command that makes HAProxy serve new connections with the certificate that `set_certificate` has staged."""
    return f"commit ssl cert {command_word(file)}"


def abort_certificate(file: str) -> str:
    return f"abort ssl cert {command_word(file)}"


def _chunks(lines: Iterable[str]) -> Iterator[str]:
    chunk = ""
    for line in lines:
        if len(chunk) + len(line) > MAX_PAYLOAD_BYTES:
            yield chunk
            chunk = ""
        chunk += line + "\n"
    if chunk:
        yield chunk


# ---- replies -------------------------------------------------------------------------------------------


def split_replies(data: bytes, count: int) -> tuple[str, ...]:
    """Split the replies to `count` commands. Raises Malformed unless there are that many, each ended by a prompt."""
    parts = data.split(PROMPT)
    if len(parts) != count + 1 or parts[-1]:
        raise Malformed(f"HAProxy gave {len(parts) - 1} replies to {count} commands")
    return tuple(part.decode(errors="replace") for part in parts[:-1])


def check_reply(reply: str) -> str:
    """Return HAProxy's reply without its severity prefix. Raises Refused with HAProxy's message if the reply is an
    error."""
    match = _MESSAGE.match(reply)
    # The pattern matches any text, because all of its parts are optional.
    assert match is not None
    text = match["text"].strip()
    severity = match["severity"]
    if (severity is not None and int(severity) < _WARNING_SEVERITY) or text.startswith("Unknown command"):
        if not text:
            raise Refused("no reason given")
        raise Refused(" ".join(text.splitlines()[0].split()))
    return text


def is_refusal(reply: str) -> bool:
    try:
        check_reply(reply)
    except Refused:
        return True
    return False


def map_version(reply: str) -> int:
    """Return the new map version's number from the reply to `prepare map`. Raises Malformed, or Refused with HAProxy's
    message."""
    _, colon, number = check_reply(reply).rpartition(":")
    if not colon or not (number.strip().isascii() and number.strip().isdigit()):
        raise Malformed(f"HAProxy's reply to `prepare map` cannot be understood: {reply[:200]!r}")
    return int(number)


def show_variable(name: str) -> str:
    """The command that shows one of HAProxy's environment variables."""
    return f"show env {name}"


def variable_value(reply: str) -> str | None:
    """Parse the reply to `show_variable`; None if the variable is not set."""
    name, equals, value = reply.strip("\n").partition("=")
    return value if equals and name.isidentifier() else None
