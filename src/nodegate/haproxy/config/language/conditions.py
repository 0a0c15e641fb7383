"""Builds conditions of rules, rules that set a variable of the request, and samples of what the guard has said of it."""

from __future__ import annotations

from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.guard.verdict import Outcome, Place


def cond(sample: str, *match: object) -> Words:
    """One anonymous condition. Variables have no type of their own, so numbers have to be called that."""
    number = ("-m", "int") if match and match[0] in {"eq", "lt", "le", "gt", "ge"} else ()
    return words("{", sample, *number, *match, "}")


def if_found(name: Var) -> Words:
    """The variable has a value."""
    return cond(f"var({name})", "-m", "found")


def unless_found(name: Var) -> Words:
    """The variable has no value."""
    return ("!", *if_found(name))


def if_text(name: Var, *texts: object) -> Words:
    """The variable is one of these texts."""
    return cond(f"var({name})", "-m", "str", *texts)


def set_var(name: Var, sample: str, *when: str) -> Words:
    """Set a variable, with `when` only if these conditions hold."""
    return words("http-request", f"set-var({name})", sample, *(("if", *when) if when else ()))


def set_text(name: Var, text: str, *when: str) -> Words:
    """Set a variable to a text with samples in it, as `%[…]`."""
    return words("http-request", f"set-var-fmt({name})", text, *(("if", *when) if when else ()))


def leave_if_ruled() -> Words:
    """End the frontend's rules once one of them has refused: `txn.pass` is not set then."""
    return words("http-request", "allow", "if", *if_found(Var.RULE))


def of_line(part: str) -> str:
    """The sample of a part of the guard's verdict: one of `Part` in verdict.zig. Nothing where the verdict has none."""
    return f"var({Var.LINE}),lua.nodegate_{part}"


def if_said(part: str) -> Words:
    """The condition that the guard's verdict has this part."""
    return ("{", of_line(part), "-m", "found", "}")


def if_lane(name: str) -> Words:
    """The condition that the guard has chosen this lane."""
    return cond(of_line("lane"), "-m", "str", name)


def place(fact: Place) -> str:
    """The sample of a mark in the guard's verdict, as a text."""
    start, length = fact.value
    return f"var({Var.LINE}),bytes({start},{length})"


def decided(*outcomes: Outcome) -> Words:
    """The condition that the guard has decided so."""
    return ("{", f"var({Var.LINE})", "-m", "beg", *outcomes, "}")
