"""The arguments of one call: are they what the policy wants, and what does the call cost?"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from contextlib import contextmanager
from fractions import Fraction

from guard.reference.patterns import fits
from guard.reference.refusal import Refusal
from guard.reference.strictjson import ESCAPED, Opaque, Value
from nodegate.model import ALL_BLOCKS, Heights
from nodegate.model.lanes import ARCHIVE_LANE, BLOCKS_LANE, RECEIPTS_LANE
from nodegate.policy.patterns import parse_pattern
from nodegate.policy.reasons import describe_any_of, describe_arg, describe_range, format_arg_path
from nodegate.policy.values import MAX_INTEGER, ArgRule, ItemRule, Method

TAGS = frozenset({b"latest", b"pending", b"safe", b"finalized", b"earliest"})
HASH_LENGTH = 66
MIN_HASH_LENGTH = 32
HEX_PREFIXES = (b"0x", b"0X")
MAX_FACTOR = 1_000_000_000
"""A priced value counts at most this much, so that no product leaves 64 bits."""

MAX_DURATION_BYTES = 20
_NANOSECONDS = {"ns": 1, "us": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_TERM = r"([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|ms|s|m|h)"


@contextmanager
def asked_for(method: str | None) -> Iterator[None]:
    """Refusals within are about a call of `method`."""
    try:
        yield
    except Refusal as refusal:
        refusal.method = method
        raise


def in_both_forms(method: Method, params: Value) -> Value:
    """The arguments of a method with `params`, each under its position and all its names."""
    if not method.params:
        return params
    given = params if isinstance(params, dict) else {}
    if isinstance(params, list):
        given = {str(position): value for position, value in enumerate(params)}
    found = dict(given)
    for position in map(str, range(len(method.params))):
        spellings = method.spellings(position)
        usable = spellings[1:] if isinstance(params, dict) else spellings[:1]
        if any(each in given for each in spellings):
            found |= dict.fromkeys(spellings, next((given[each] for each in usable if each in given), None))
    return found


def with_hex_heights(method: Method, root: Value) -> Value:
    """The arguments of a call to a chain with decimal heights, with the top-level ones that name blocks in EVM's spelling."""
    paths = {method.state, method.blocks, method.receipts}
    if isinstance(root, list):
        return [_in_hex(value) if str(position) in paths else value for position, value in enumerate(root)]
    assert isinstance(root, dict)
    return {name: _in_hex(value) if name in paths else value for name, value in root.items()}


def _in_hex(value: Value) -> bytes | None:
    if isinstance(value, bytes) and len(value) >= MIN_HASH_LENGTH:
        return b"0x".ljust(HASH_LENGTH, b"0")
    if isinstance(value, bytes) and value.isdigit():
        value = int(value)
    return hex(value).encode() if type(value) is int and value > 0 else None


def price(name: str, method: Method, root: Value, *, own: str | None, heights: Heights) -> int:
    """The cost of calling `name` with the arguments in `root`, an object or a list. `own` is a member of
    `root` that is no argument. Raises Refusal for the first rule that the arguments break."""
    if method.unknown_args == "deny":
        _refuse_unknown(name, method, root, own)
    for path, rule in method.args.items():
        _check(name, path, rule, find(root, path))
    if method.any_of and all(find(root, path) is None for path in method.any_of):
        raise Refusal("arg-missing", describe_any_of(name, method.any_of))
    return _cost(method, root, _blocks(name, method, root, heights))


def is_wide(name: str, method: Method, root: Value, heights: Heights) -> bool:
    """Whether nodes may refuse the range of blocks for its length."""
    most = method.range.split if method.range is not None else None
    return most is not None and _blocks(name, method, root, heights) > most


def reads_finality(method: Method, root: Value, heights: Heights) -> bool:
    """Whether the call returns the `safe` or `finalized` block, in a pool that has one."""
    if method.height is None or method.block != "0" or heights.final is None:
        return False
    return find(root, method.block) in (b"safe", b"finalized")


def find(root: Value, path: str) -> Value:
    """The value at `path`, None when there is none: null and absent mean the same to the nodes."""
    value = root
    for part in path.split("."):
        if isinstance(value, list):
            value = value[int(part)] if part.isdigit() and int(part) < len(value) else None
        elif isinstance(value, dict):
            if part not in value and any(name.lower() == part.lower() for name in value):
                raise Refusal("arg-case", format_arg_path(path))
            value = value.get(part)
        else:
            return None
    return value


def names_other_block(method: Method, root: Value) -> bool:
    """Whether the call is about another block than the latest, where the method's rules ask for that."""
    return method.block is not None and find(root, method.block) not in (None, b"latest")


def lane_of_past(method: Method, root: Value, heights: Heights) -> str | None:
    """The lane of the nodes that have what the call reads, None where all nodes have it. Raises Refusal where none has."""
    by_hash = find(root, method.range.unless) if method.range is not None and method.range.unless else None
    receipts = by_hash if by_hash is not None else _block(method.receipts, root)
    for block, past, rule, lane in (
        (_block(method.state, root), heights.state, "old-state", ARCHIVE_LANE),
        (_block(method.blocks, root), heights.blocks, "old-blocks", BLOCKS_LANE),
        (receipts, heights.receipts, "old-receipts", RECEIPTS_LANE),
    ):
        if not isinstance(block, bytes):
            continue
        if len(block) == HASH_LENGTH and block.startswith(HEX_PREFIXES):
            if past.old > past.first:
                return lane
            continue
        if past.old == ALL_BLOCKS and block in (b"safe", b"finalized"):
            return lane
        number = 0 if lane == ARCHIVE_LANE and block == b"earliest" else quantity(block)
        # Every node has the first block of all, and calls the first one that it has the earliest.
        if number is None or (number == 0 and lane != ARCHIVE_LANE):
            continue
        if number < past.first:
            raise Refusal(rule, str(past.first))
        if number < past.old:
            return lane
    return _lane_from_genesis(receipts, heights) if method.range is not None else None


def lane_of_search(method: Method, root: Value, heights: Heights) -> str | None:
    """`lane_of_past` for an event query, which needs all blocks unless a condition gives the lowest."""
    query = find(root, method.receipts or method.blocks or "")
    past, lane = (heights.receipts, RECEIPTS_LANE) if method.receipts else (heights.blocks, BLOCKS_LANE)
    if query is None or past.old <= past.first:
        return None
    safe = past.old + max(0, (heights.head or 0) - past.old) // 2
    unquoted = re.sub(rb"'[^']*'?", b"'", query if isinstance(query, bytes) else b"")
    condition = rb"(?:^| )%b *(?:>=|>|=) *([0-9]{1,18})(?= |$)" % re.escape(
        str(method.search_height).encode()
    )
    return lane if max(map(int, re.findall(condition, unquoted)), default=0) < safe else None


def names_hash(method: Method, root: Value, heights: Heights) -> bool:
    """Whether the call names its block or transaction by hash, in a pool whose head is known."""
    blocks = (_block(path, root) for path in (method.state, method.blocks, method.receipts))
    return heights.head is not None and any(each is not None and len(each) == HASH_LENGTH for each in blocks)


def _lane_from_genesis(start: Value, heights: Heights) -> str | None:
    """`lane_of_past` for a log range that starts at the genesis block."""
    if not isinstance(start, bytes) or (len(start) == HASH_LENGTH and start.startswith(HEX_PREFIXES)):
        return None
    if start != b"earliest" and quantity(start) != 0:
        return None
    if heights.receipts.first > max(1, heights.blocks.first):
        raise Refusal("old-receipts", str(heights.receipts.first))
    return RECEIPTS_LANE if heights.receipts.old > heights.receipts.first else None


def lane_of_path(name: str, method: Method, segments: tuple[bytes, ...], heights: Heights) -> str | None:
    """`lane_of_past` for a REST request."""
    position = method.blocks or ""
    if not position.isdecimal() or int(position) >= len(segments) or not segments[int(position)].isdigit():
        return None
    block = int(segments[int(position)]) * method.epoch_length
    if (block == 0 and method.epoch_length == 1) or block >= heights.blocks.old:
        return None
    if block < heights.blocks.first:
        raise Refusal("old-blocks", str(heights.blocks.first), method=name)
    return BLOCKS_LANE


def ends_beyond(method: Method, root: Value, heights: Heights) -> bool:
    """Whether the call's range ends at a numbered block beyond the pool's head."""
    if method.range is None or heights.head is None:
        return False
    if method.range.unless and find(root, method.range.unless) is not None:
        return False
    end = find(root, method.range.end)
    return isinstance(end, bytes) and (quantity(end) or 0) > heights.head


def may_have_gaps(method: Method, root: Value) -> bool:
    """Whether the relay looks for gaps in the call's result."""
    paths = method.held_if
    return paths is not None and (not paths or any(find(root, path) is True for path in paths))


def reads_pending_nonce(method: Method, root: Value, heights: Heights) -> bool:
    return method.nonce and heights.head is not None and _block(method.state, root) == b"pending"


def _block(path: str | None, root: Value) -> bytes | None:
    """The text that names a block or transaction, None for the latest block."""
    block = find(root, path) if path is not None else None
    if isinstance(block, dict):
        named = (value for name, value in block.items() if name.lower() in {"blocknumber", "blockhash"})
        block = next((value for value in named if value is not None), None)
    return block if isinstance(block, bytes) else None


def _refuse_unknown(name: str, method: Method, root: Value, own: str | None) -> None:
    known = {each for path in method.args for each in (path.partition(".")[0], *method.spellings(path))}
    if isinstance(root, dict) and any(member not in known and member != own for member in root):
        raise Refusal("arg-unknown", name)
    if isinstance(root, list) and any(str(index) not in known for index in range(len(root))):
        raise Refusal("arg-unknown", name)


def _check(name: str, path: str, rule: ArgRule, value: Value) -> None:
    argument = f"{name}: {format_arg_path(path)}"
    about = describe_arg(argument, rule)
    if value is None:
        if rule.required:
            raise Refusal("arg-missing", about)
        return
    if rule.forbidden:
        raise Refusal("arg-forbidden", about)
    if value == ESCAPED and rule.one_of is None and _looks_into_text(rule):
        raise Refusal("arg-escape", argument)
    if rule.one_of is not None and not (
        isinstance(value, bytes) and value in {option.encode() for option in rule.one_of}
    ):
        raise Refusal("arg-value", about)
    if rule.fields is not None and not (isinstance(value, dict) and set(value) <= set(rule.fields)):
        raise Refusal("arg-value", about)
    if rule.single and not isinstance(value, list):
        value = [value]
    if not _value_fits(rule, value) or not _number_fits(rule, value) or not _list_fits(rule, value):
        raise Refusal("arg-value", about)


def _looks_into_text(rule: ArgRule) -> bool:
    return rule.type in {"string", "quantity", "decimal", "block", "duration"} or rule.single


def _value_fits(rule: ItemRule, value: Value) -> bool:
    if not _type_fits(rule.type, value):
        return False
    if rule.min_length is None and rule.max_length is None and rule.pattern is None:
        return True
    if isinstance(value, Opaque) and rule.type == "text" and rule.pattern is None:
        value = bytes(value.length)
    if not isinstance(value, bytes):
        return False
    if rule.min_length is not None and len(value) < rule.min_length:
        return False
    if rule.max_length is not None and len(value) > rule.max_length:
        return False
    return rule.pattern is None or fits(parse_pattern(rule.pattern), value)


def _type_fits(wanted: str, value: Value) -> bool:
    if wanted == "quantity":
        return isinstance(value, bytes) and quantity(value) is not None
    if wanted == "block":
        return isinstance(value, bytes) and (value in TAGS or quantity(value) is not None)
    if wanted == "text":
        return isinstance(value, bytes) or value == ESCAPED
    if wanted == "decimal":
        return decimal(value) is not None
    if wanted == "duration":
        return duration(value) is not None
    if wanted == "integer":
        return isinstance(value, int) and not isinstance(value, bool)
    plain = {"string": bytes, "boolean": bool, "array": list, "object": dict}
    return wanted == "any" or isinstance(value, plain[wanted])


def _number_fits(rule: ArgRule, value: Value) -> bool:
    if rule.min is None and rule.max is None and rule.clamped_at is None:
        return True
    parse = {"duration": duration, "decimal": decimal}.get(rule.type, _number)
    number = parse(value) if rule.clamped_at is None else _count(value)
    if number is None:
        return rule.type == "block" and isinstance(value, bytes) and value in TAGS
    return (rule.min is None or number >= rule.min) and (rule.max is None or number <= rule.max)


def _list_fits(rule: ArgRule, value: Value) -> bool:
    if rule.min_items is None and rule.max_items is None and rule.items is None:
        return True
    if not isinstance(value, list):
        return False
    if rule.min_items is not None and len(value) < rule.min_items:
        return False
    if rule.max_items is not None and len(value) > rule.max_items:
        return False
    items = rule.items
    return items is None or all(_value_fits(items, item) for item in value)


def quantity(text: bytes) -> int | None:
    """`0x1a` → 26; None for anything else and for more than 2**53."""
    digits = text[2:]
    if (
        not text.startswith(HEX_PREFIXES)
        or not 1 <= len(digits) <= 16
        or digits.strip(b"0123456789abcdefABCDEF")
    ):
        return None
    number = int(digits, 16)
    return number if number <= MAX_INTEGER else None


def decimal(value: Value) -> int | None:
    """`26` or `"26"` → 26; None for anything else, and for what does not fit into 63 bits."""
    if isinstance(value, bytes) and value.isdigit():
        value = int(value)
    return value if type(value) is int and 0 <= value < 2**63 else None


def duration(value: Value) -> int | None:
    """`1m30s` → 90, in seconds that are rounded up; None for what is no duration."""
    text = value.decode() if isinstance(value, bytes) and len(value) <= MAX_DURATION_BYTES else ""
    if re.fullmatch(f"(?:{_TERM})+", text) is None:
        return None
    total = sum(int(Fraction(number) * _NANOSECONDS[unit]) for number, unit in re.findall(_TERM, text))
    return min(MAX_INTEGER, math.ceil(Fraction(total, 10**9)))


def _number(value: Value) -> int | None:
    if isinstance(value, bytes):
        return quantity(value)
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def _count(value: Value) -> int | None:
    if not isinstance(value, bytes):
        return _number(value)
    if (match := re.fullmatch(rb"0[xX]([0-9a-fA-F]+)|[0-9]+", value)) is None:
        return None
    number = int(match[1], 16) if match[1] else int(value)
    return min(number, 2**53) if number < 2**64 else None


def _blocks(name: str, method: Method, root: Value, heights: Heights) -> int:
    """The blocks that the call spans; 0 when the method has no range rule."""
    rule = method.range
    if rule is None or (rule.unless is not None and find(root, rule.unless) is not None):
        return 0
    start, start_open = _end(name, find(root, rule.start), heights)
    end, end_open = _end(name, find(root, rule.end), heights)
    if start_open and end_open:
        return 0
    if start is None or end is None:
        raise Refusal("range-open", name)
    blocks = max(0, end - start)
    if blocks > rule.max:
        raise Refusal("range-size", describe_range(name, rule.max))
    return blocks


def _end(name: str, value: Value, heights: Heights) -> tuple[int | None, bool]:
    """The height one end means (None: not known), and whether it follows the chain's head."""
    if value is None:
        return heights.head, True
    if isinstance(value, bytes):
        if value in {b"finalized", b"safe"} and heights.final is not None:
            return heights.final, False
        if value == b"earliest":
            return 0, False
        if value in TAGS:
            return heights.head, True
        if (number := quantity(value)) is not None:
            return number, False
    raise Refusal("range-form", name)


def _cost(method: Method, root: Value, blocks: int) -> int:
    total = method.cost.base
    for path, units in method.cost.per_item.items():
        value = find(root, path)
        total += units * (len(value) if isinstance(value, list) else value is not None)
    for path, units in method.cost.per_value.items():
        value = find(root, path)
        clamp = method.args[path].clamped_at if path in method.args else None
        number = (_number(value) or 0) if clamp is None else min(_count(value) or 0, clamp)
        total += units * min(max(number, 0), MAX_FACTOR)
    return total + (blocks // method.cost.per_blocks if method.cost.per_blocks is not None else 0)
