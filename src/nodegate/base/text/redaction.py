"""Secret detection and redaction for logs, lists, messages, support bundles, process lists and environments. Pure.

Three filters back each other up: known secret values (anywhere, also encoded), values of keys with a sensitive name
(TOML, JSON, YAML, environment, HAProxy, keepalived), and patterns that are always secret. It errs towards removing too
much: a gap in a report costs a follow-up question, but a leaked key cannot be taken back.
"""

from __future__ import annotations

import base64
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from re import Match, Pattern
from urllib.parse import quote, urlsplit

COOKIE_PREFIX = "nodegate_"
"""Name prefix of nodegate's cookies, all of which are credentials."""

CONSUL_TOKEN = "CONSUL_HTTP_TOKEN"  # noqa: S105 -- the variable's name, as Consul's own tools have it
ENV_KEY_PREFIX = "env:"
"""Prefix of a node key that refers to an environment variable."""

_SECRET_OPTIONS = frozenset({"--token", "--key", "--header"})
"""Options of nodegate's commands whose value may be a secret."""

_BEFORE_LOGIN = re.compile(r"[^:@]*:/{1,2}")
_BEFORE_CUT_PASSWORD = re.compile(r"[^:/?\[\s]*:(?![0-9]{0,5}(?:[/?#\s]|$))")

MIN_KEY_CHARS = 8
"""Minimum length of a key detected in a URL."""
_WORD = re.compile(r"[A-Za-z0-9_-]{16,}|(?<=/)[A-Za-z0-9_-]{8,}")
_HEX = re.compile(r"(?=.*[0-9])(?=.*[a-f])[0-9a-f-]+", re.IGNORECASE)
_RUN = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|[0-9]+")
_PAIR = re.compile(r"(?=([a-z0-9][a-z]))")
_COMMON_PAIRS = frozenset(
    ["ab", "ac", "ad", "ag", "ai", "al", "am", "an", "ap", "ar", "as", "at", "au", "ay", "ba", "be", "bi", "bl", "bo", "br", "bu", "ca", "ce", "ch", "ci", "ck", "cl", "co", "cp", "cr", "cs", "ct", "cu", "da", "dd", "de", "di", "dj", "dk", "do", "ea", "eb", "ec", "ed", "ee", "el", "em", "en", "ep", "er", "es", "et", "ev", "ew", "ex", "fa", "fi", "fl", "fo", "ga", "ge", "gi", "go", "gr", "ha", "he", "hi", "ho", "ia", "ib", "ic", "id", "ie", "if", "ig", "il", "im", "in", "io", "ip", "ir", "is", "it", "iv", "ja", "js", "ka", "ke", "ki", "la", "ld", "le", "li", "ll", "lo", "ls", "lt", "lu", "ma", "mc", "me", "mi", "ml", "mo", "mp", "na", "nc", "nd", "ne", "ng", "ni", "no", "ns", "nt", "oa", "ob", "oc", "od", "og", "ol", "om", "on", "oo", "op", "or", "os", "ot", "ou", "ow", "pa", "pe", "ph", "pi", "pl", "po", "pp", "pr", "ps", "pt", "py", "qu", "ra", "rc", "rd", "re", "ri", "rk", "rm", "ro", "rs", "rt", "ru", "rv", "ry", "sa", "sc", "sd", "se", "sh", "si", "sk", "so", "sp", "ss", "st", "su", "sy", "ta", "tc", "te", "th", "ti", "to", "tr", "ts", "tt", "tu", "ty", "ub", "ud", "ue", "ug", "ui", "ul", "um", "un", "up", "ur", "us", "ut", "va", "ve", "vi", "wa", "we", "wi", "xt", "yp", "ys", "yt"]
)  # fmt: skip
"""The 200 letter pairs that make up 85 % of program names, but only 30 % of random strings."""

MIN_SECRET_CHARS = 6
"""Known secrets shorter than this are not searched for: they would match ordinary words."""

MIN_SEGMENT_CHARS = 12
"""From this length on, a path segment of a secret URL is treated as a secret itself."""

_NAME = (
    r"[A-Za-z0-9_.-]*(?:passw(?:or)?d|passphrase|passwd|secret|token|api[_-]?key|apikey|access[_-]?key|private[_-]?key|"
    r"credential|auth[_-]?pass|jwt|cookie|seed|salt|authorization|webhook|dsn|session[_-]?id)[A-Za-z0-9_.-]*"
)
_HARMLESS = re.compile(
    r"(?i)(?:_file|_path|_env|_bytes|_seconds|_age|_days|_at|_count|_total|_user|_url_seconds|modes?)$"
)
"""Suffixes of keys whose value is a path, a number or a name: `token_file = "/etc/…"` is no secret itself."""
_VALUE = r'"""[\s\S]*?"""|\'\'\'[\s\S]*?\'\'\'|"(?:\\.|[^"\\\n])*"|\'[^\'\n]*\'|\[[^\]]*\]|(?:Bearer|Basic|Digest)\s+\S+|[^\s,;&}\]]+'
_NAMED_SECRET = re.compile(
    rf"(?i)(?P<head>(?<![A-Za-z0-9_.-])[\"']?(?P<name>{_NAME})[\"']?\s*(?:=|:(?!//))\s*)(?P<value>{_VALUE})"
)
_SECRET_FILE = re.compile(
    r"""(?i)\b[a-z_]*(?:password|token|secret|key|url)_file\s*=\s*["'](?P<path>[^"'\n]+)["']"""
)
_ARGUMENT = re.compile(
    r"(?im)(?P<head>(?:--(?:token|password|secret|api-key)[ =]|\b(?:insecure-password|auth_pass)\s+|"
    r"^\s*user\s+\S+\s+password\s+|\bstats\s+auth\s+|^\s*PRIVATE\s+KEY\s+))(?P<value>\S+)"
)


SECRET_PATTERNS: Mapping[str, Pattern[str]] = {
    "private key": re.compile(r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----[\s\S]*?(?:-----END [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----|\Z)"),
    "URL credentials": re.compile(r"(?<=://)(?P<secret>[^\s/:\"\[]*:(?![0-9]+(?:[/?,:;'][^\s@]*)?\s)(?:\\.|[^\n\"\\]){0,256}|[^\s/\"'<>]+)(?=@)"),
    "webhook": re.compile(r"(?i)https?://(?:hooks\.slack\.com/(?:services|workflows)/|discord(?:app)?\.com/api/webhooks/|api\.telegram\.org/bot|[\w.-]*webhook\.office\.com/)(?P<secret>[^\s\"'<>]+)"),
    "URL of a service": re.compile(r"(?i)\b(?!(?:n?https?|wss?|tcp|udp|unix|file|ftp|dns|consuls?|git\+\w+|qemu[+\w]*)://)[a-z0-9]+://(?P<secret>[^\s\"'<>]+)"),
    "authorization": re.compile(r"(?i)\b(?:Bearer|Basic)\s+(?P<secret>[A-Za-z0-9+/_.~=-]{8,})"),
    "API key": re.compile(r"(?i)ngk_[A-Za-z0-9]{8,}"),
    "link of an owner": re.compile(r"\bWyI[\w-]{20,}\.[\w-]{10,}"),
    "JWT": re.compile(r"\beyJ[A-Za-z0-9_-]{5,}\.[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]*)?"),
    "provider key": re.compile(r"\b(?:AKIA|ASIA)[A-Z0-9]{16}\b|\bgh[pousr]_[A-Za-z0-9]{20,}|\bgithub_pat_\w{20,}|\bglpat-[\w-]{15,}|\bxox[abprs]-[\w-]{8,}|\bsk-[\w-]{16,}|\bhvs\.[\w-]{16,}"),
    "password hash": re.compile(r"\$(?:argon2(?:id|i|d)|2[aby]|[156y]|apr1)\$[^\s\"',]+"),
    "e-mail address": re.compile(r"(?i)(?<![\w.+-])[a-z0-9._%+-]{1,64}(?:@|%40)[a-z0-9-]+(?:\.[a-z0-9-]+)+"),
    "seed": re.compile(r"(?<![A-Z9])[A-Z9]{81}(?![A-Z9])"),
    "32-byte key": re.compile(r"\b0x[0-9a-fA-F]{64}\b"),
}  # fmt: skip
"""Regular expressions for text that is always redacted, by type of secret. The group `secret` is replaced, or the whole
match if there is no such group.

IRI addresses and EVM hashes are redacted too, because they look exactly like seeds and private keys."""


def looks_secret(word: str) -> bool:
    """Guess if a word is random: hexadecimal, often alternating letters and digits, or full of rare letter pairs."""
    if len(word) < MIN_KEY_CHARS or re.fullmatch("[A-Za-z0-9_-]+", word) is None:
        return False
    if _HEX.fullmatch(word):
        return True
    if len(word) >= 2 * MIN_KEY_CHARS and len(word) < 4 * len(_RUN.findall(re.sub("[_-]", "", word))):
        return True
    pairs = _PAIR.findall(word.lower())
    rare = sum(pair not in _COMMON_PAIRS for pair in pairs)
    return rare >= 3 and 2 * rare > len(pairs)


def without_login(address: str) -> str:
    """Remove the user name and password from a URL or address, even a malformed one.

    Everything up to the last `@` is removed, because a password may contain any character. A non-numeric port is
    removed too: it may be the start of a password whose `@` was cut off, for example by a comment sign or a comma."""
    scheme = found[0] if (found := _BEFORE_LOGIN.match(address)) else ""
    login, _, rest = address.removeprefix(scheme).rpartition("@")
    # The last `@` is inside the URL's query, so the text after it is no host and may hold a key. Hide it all.
    if "=" in login.partition("?")[2]:
        return f"{scheme}…"
    if scheme and (user := _BEFORE_CUT_PASSWORD.match(rest)):
        return f"{scheme}{user[0]}…"
    return scheme + rest


def shown_url(address: str) -> str:
    """Remove the user name, password and keys from an address as it was typed, valid or not."""
    return without_secrets(without_login(address))


def without_secrets(text: str) -> str:
    """Free text without keys, and without the logins of its URLs."""
    text = re.sub(r"://\S*@\S*", lambda url: without_login(url[0]), text)
    text = re.sub(r"(?<=\S)\?[^\s'\"]+=[^\s'\"]*", "?…", text)
    return _WORD.sub(lambda word: "…" if looks_secret(word[0]) else word[0], text)


def shown_arguments(arguments: Sequence[str]) -> list[str]:
    """The arguments of a nodegate command, with secrets redacted."""
    return [_shown(before, one) for before, one in zip(("", *arguments), arguments, strict=False)]


def _shown(before: str, argument: str) -> str:
    name, equals, _ = argument.partition("=")
    if equals and name in _SECRET_OPTIONS:
        return f"{name}=…"
    if before in _SECRET_OPTIONS:
        if argument.startswith((ENV_KEY_PREFIX, "file:")):
            return argument
        return "…"
    # Redact only arguments that may be URLs, even without a scheme. One that starts with `/`, `.` or `~` is a file
    # path.
    if not re.search("/|:.*@", argument) or argument.startswith(("/", ".", "~")):
        return argument
    return shown_url(argument)


def subprocess_environ(environ: Mapping[str, str], keys: Iterable[str | None] = ()) -> dict[str, str]:
    """A copy of `environ` without nodegate's secrets, for running an external program.

    It omits all `NODEGATE_*` variables, Consul's token, and each variable that one of the nodes' `keys` names as
    `env:NAME`. All other variables stay, since the operator may have set them for the program."""
    ours = {
        CONSUL_TOKEN,
        *(key.removeprefix(ENV_KEY_PREFIX) for key in keys if key and key.startswith(ENV_KEY_PREFIX)),
    }
    return {
        name: value
        for name, value in environ.items()
        if not name.startswith("NODEGATE_") and name not in ours
    }


@dataclass(slots=True)
class Redactor:
    """Removes secrets and counts them by kind in `counts`. `known` are values that must not appear."""

    known: tuple[str, ...] = ()
    counts: Counter[str] = field(default_factory=Counter)

    def __call__(self, text: str) -> str:
        """Replace each secret with `[removed: KIND]`."""
        for value in self._encoded():
            found = text.count(value)
            if found:
                self.counts["known secret"] += found
                text = text.replace(value, _mark("known secret"))
        forms = list(SECRET_PATTERNS.items())
        for kind, pattern in forms[:3]:
            text = pattern.sub(self._replacer(kind), text)
        text = _NAMED_SECRET.sub(self._replace_named, text)
        text = _ARGUMENT.sub(self._argument, text)
        for kind, pattern in forms[3:]:
            text = pattern.sub(self._replacer(kind), text)
        return text

    def _encoded(self) -> list[str]:
        """The known values with their URL and base64 encodings, longest first."""
        values = {value for value in self.known if len(value) >= MIN_SECRET_CHARS}
        values |= {quote(value, safe="") for value in values}
        values |= {base64.b64encode(value.encode()).decode() for value in values}
        return sorted(values, key=lambda value: (-len(value), value))

    def _replacer(self, kind: str) -> Callable[[Match[str]], str]:
        def replace(match: Match[str]) -> str:
            secret = match.groupdict().get("secret") or match.group()
            if secret.startswith("[removed:"):
                return match.group()
            self.counts[kind] += 1
            return match.group().replace(secret, _mark(kind))

        return replace

    def _replace_named(self, match: Match[str]) -> str:
        value = match["value"]
        if _HARMLESS.search(match["name"]) or not _is_secret(value):
            return match.group()
        self.counts["named secret"] += 1
        mark = value[0] if value[:1] in {'"', "'"} else ""
        return f"{match['head']}{mark}{_mark('named secret')}{mark}"

    def _argument(self, match: Match[str]) -> str:
        if match["value"].startswith("[removed:"):
            return match.group()
        self.counts["named secret"] += 1
        return match["head"] + _mark("named secret")


def secret_values(text: str) -> tuple[str, ...]:
    """The values of keys with a sensitive name, which must be redacted elsewhere too."""
    found: list[str] = []
    for match in _NAMED_SECRET.finditer(text):
        if not _HARMLESS.search(match["name"]) and _is_secret(match["value"]):
            value = match["value"]
            if value.startswith("["):
                found += re.findall(r'"(?:\\.|[^"\\])*"|\'[^\']*\'', value)
            else:
                found.append(value)
    return tuple(value.strip("\"'") for value in found)


def secret_files(text: str) -> tuple[str, ...]:
    """The secret files named in settings (`token_file`, `password_file`, `url_file` …), whose content is secret too."""
    return tuple(match["path"] for match in _SECRET_FILE.finditer(text))


def declared_secrets(value: object) -> tuple[str, ...]:
    """All SecretStr values in the settings, recursively."""
    # Imported late: pydantic takes longer to load than short commands take to run.
    from pydantic import BaseModel, SecretStr

    if isinstance(value, SecretStr):
        return (value.get_secret_value(),)
    if isinstance(value, BaseModel):
        return declared_secrets([getattr(value, name) for name in type(value).model_fields])
    if isinstance(value, Mapping):
        return declared_secrets(list(value.values()))
    if isinstance(value, list | tuple):
        return tuple(secret for item in value for secret in declared_secrets(item))
    return ()


def with_url_parts(values: Iterable[str]) -> tuple[str, ...]:
    """The values plus, for a secret URL, its path and long path segments, which logs may contain on their own. In a
    non-HTTP URL, such as apprise's `tgram://TOKEN/CHAT`, the host part may be a secret too."""
    found = []
    for value in values:
        found.append(value)
        if "://" in value:
            parts = urlsplit(value)
            path = parts.path.strip("/")
            is_host = parts.scheme in {"http", "https"} or "." in parts.netloc
            own = (path, *path.split("/"), "" if is_host else parts.netloc)
            found += [part for part in own if len(part) >= MIN_SEGMENT_CHARS]
    return tuple(found)


def environment_secrets(environ: Mapping[str, str]) -> tuple[str, ...]:
    """The values of variables with a sensitive name."""
    named = re.compile(rf"(?i){_NAME}")
    return tuple(
        value
        for name, value in environ.items()
        if value and named.fullmatch(name) and not _HARMLESS.search(name)
    )


def _is_secret(value: str) -> bool:
    """False for empty values, numbers, booleans and values that are already redacted."""
    bare = value.strip("\"'[] ")
    return (
        bool(bare)
        and not bare.startswith("removed:")
        and re.fullmatch(r"(?i)true|false|null|none|-?[\d.]+|\{", bare) is None
    )


def _mark(kind: str) -> str:
    return f"[removed: {kind}]"
