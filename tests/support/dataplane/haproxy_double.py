"""HAProxy's runtime socket without HAProxy, for tests of what reads and changes one: it keeps maps and stick tables, and
answers all other commands with replies that the test sets."""

from __future__ import annotations

import asyncio
import operator
import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from zlib import crc32

from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.protocol.wire import SESSION_SETUP

NO_MAP = "[3]: Unknown map identifier.\n"
SERVERS = (
    "1\n# be_id be_name srv_id srv_name srv_addr srv_port srv_op_state srv_admin_state srv_uweight srv_check_addr "
    "srv_check_port\n"
)
STAT = "# pxname,svname,scur,slim,stot,econ,eresp,wretr,wredis,type,bck,cookie,\n"


class HaproxyDouble:
    """Answers on `paths.runtime_socket`. `replies` are keyed by command prefix, and take precedence; `said` has
    the commands received, `seen` the pools' states; `pid` is its process id, and changes on a restart."""

    def __init__(self, directory: Path) -> None:
        self.paths = Paths(directory=directory)
        self.pid = 7
        self.version = "2.8.25"
        self.maps: dict[str, dict[str, str]] = {}
        self.tables: dict[str, dict[str, dict[str, int]]] = {}
        self.replies: dict[str, str] = {"show servers state": SERVERS, "show stat": STAT}
        self.said: list[str] = []
        self.seen: dict[str, tuple[int, ...]] = {}
        self._prepared: dict[str, str] = {}

    def heard(self, beginning: str) -> list[str]:
        """The commands that begin so, since the last call of any kind; the others are forgotten."""
        found = [command for command in self.said if command.startswith(beginning)]
        self.said.clear()
        return found

    def reply(self, command: str) -> str:
        """What HAProxy says to one command."""
        self.said.append(command)
        canned = next((text for start, text in self.replies.items() if command.startswith(start)), None)
        if canned is not None:
            return canned
        line, _, payload = command.partition(" <<\n")
        match line.split():
            case ["show", "info"]:
                connections = "CurrConns: 5000\nMaxconn: 4050\n"
                return f"Version: {self.version}\nPid: {self.pid}\nUptime_sec: 1\nStopping: 0\n{connections}"
            case [verb, "map", *rest]:
                return self._map(verb, rest, dict(row.split(" ", 1) for row in payload.splitlines()))
            case ["nodegate", "seen", pool, *numbers]:
                self.seen[pool] = tuple(map(int, numbers))
            case ["show", "table", name, *selector]:
                rows = self.tables.setdefault(name, {}).items()
                chosen = ((key, row) for key, row in rows if _is_selected(key, row, selector))
                return "".join(f"0x1: key={key} use=0 exp=0 {_cells(row)}\n" for key, row in chosen)
            case ["set", "table", name, "key", key, *data]:
                row = self.tables.setdefault(name, {}).setdefault(key, {})
                row |= {
                    word.removeprefix("data."): int(value)
                    for word, value in zip(data[::2], data[1::2], strict=True)
                }
            case ["clear", "table", name, "key", key]:
                self.tables.setdefault(name, {}).pop(key, None)
        return ""

    def _map(self, verb: str, words: list[str], entries: dict[str, str]) -> str:
        version = words.pop(0) if words[0].startswith("@") else None
        file, *pair = words
        name = file.removeprefix("maps/").removesuffix(".map")
        if (present := self.maps.get(name)) is None:
            return NO_MAP
        if verb == "show":
            return "".join(f"{_reference(key)} {key} {value}\n" for key, value in present.items())
        if verb == "prepare":
            self._prepared = {}
            return "New version created: 1\n"
        if verb == "commit":
            self.maps[name] = self._prepared
        elif verb == "del":
            self.maps[name] = {
                key: value for key, value in present.items() if pair[0] not in {key, f"#{_reference(key)}"}
            }
        else:
            entries |= {pair[0]: pair[1]} if pair else {}
            (present if version is None else self._prepared).update(entries)
        return ""


def _is_selected(key: str, row: dict[str, int], selector: list[str]) -> bool:
    match selector:
        case ["key", wanted]:
            return key == wanted
        case [counter, comparison, value]:
            return bool(getattr(operator, comparison)(row[counter.removeprefix("data.")], int(value)))
    return True


def _reference(key: str) -> str:
    return f"0x{crc32(key.encode()):x}"


def _cells(row: Mapping[str, int]) -> str:
    return " ".join(f"{name}={value}" for name, value in row.items())


@asynccontextmanager
async def haproxy_double() -> AsyncIterator[HaproxyDouble]:
    """One that listens in a directory of its own, whose name is short enough for sockets."""
    state = Path(tempfile.mkdtemp(prefix="ng-"))
    (state / "haproxy" / "maps").mkdir(parents=True)
    double = HaproxyDouble(state / "haproxy")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while line := (await reader.readline()).decode():
            if line == "_getsocks\n":
                break  # it gives none
            if line.endswith("<<\n"):
                while (more := (await reader.readline()).decode()) not in {"\n", ""}:
                    line += more
            command = line.removesuffix("\n")
            writer.write(f"{'' if command in SESSION_SETUP else double.reply(command)}\n> ".encode())
        writer.close()

    server = await asyncio.start_unix_server(serve, double.paths.runtime_socket)
    try:
        yield double
    finally:
        server.close()
        shutil.rmtree(state)
