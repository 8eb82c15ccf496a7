"""Describes the public names of modules as JSON, and finds breaking changes between two descriptions."""

from __future__ import annotations

import dis
import enum
import inspect
import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module
from inspect import Parameter
from typing import Any

Description = dict[str, Any]
"""The description of one name. ``kind`` is value, function, coroutine or class. Other keys are omitted if empty.

``parameters``: in Python's notation, with a trailing ``=`` for a default. ``bases``: class names. ``members``:
descriptions by name. ``values``: the values of an enum. ``required``: the members that an extension must provide.
"""

_SPECIAL = frozenset({"call", "contains", "enter", "exit", "aenter", "aexit", "getitem", "iter", "len"})


def describe(obj: object) -> Description:
    """Describe the interface of ``obj`` that callers and subclasses can rely on."""
    if inspect.isclass(obj) and _is_own(obj):
        return {key: value for key, value in _describe_class(obj).items() if value}
    if inspect.isroutine(obj):
        return {"kind": "coroutine" if inspect.iscoroutinefunction(obj) else "function", "parameters": _parameters(obj)}
    return {"kind": "value"}


def _describe_class(kind: type) -> Description:
    own = [base for base in kind.__mro__ if _is_own(base)]
    names = {name for base in own for name in _attributes(base) if _is_public(name)}
    is_protocol = getattr(kind, "_is_protocol", False)
    is_enum = issubclass(kind, enum.Enum)
    constructor = kind.__new__ if issubclass(kind, tuple) else kind.__init__
    has_constructor = inspect.isfunction(constructor) and not is_protocol and not is_enum
    return {
        "kind": "class",
        "parameters": _parameters(constructor)[1:] if has_constructor else [],
        "bases": [base.__name__ for base in kind.__mro__[1:-1] if issubclass(kind, Exception)],
        "members": {name: _describe_member(kind, name) for name in sorted(names)},
        "values": {member.name: repr(member.value) for member in kind} if is_enum else {},
        "required": sorted(names if is_protocol else getattr(kind, "__abstractmethods__", ())),
    }


def _attributes(kind: type) -> Iterator[str]:
    """Yield the attributes that the class body defines or declares, and those that its ``__init__`` assigns."""
    yield from vars(kind)
    yield from inspect.get_annotations(kind)
    if inspect.isfunction(constructor := vars(kind).get("__init__")):
        yield from (
            instruction.argval
            for instruction in dis.get_instructions(constructor)
            if instruction.opname == "STORE_ATTR"
        )


def _describe_member(kind: type, name: str) -> Description:
    member = getattr(kind, name, None)
    return describe(member) if inspect.isfunction(member) or inspect.ismethod(member) else {"kind": "value"}


def _is_own(kind: type) -> bool:
    return kind.__module__.partition(".")[0] not in sys.stdlib_module_names


def _is_public(name: str) -> bool:
    """Whether a member is public. Contract tests are not: an extension inherits them but never names them."""
    return not name.startswith(("_", "test_")) or (name.startswith("__") and name.strip("_") in _SPECIAL)


def _parameters(function: Any) -> list[str]:
    written: list[str] = []
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is Parameter.KEYWORD_ONLY and not any(word.startswith("*") for word in written):
            written.append("*")
        stars = {Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}.get(parameter.kind, "")
        written.append(f"{stars}{parameter.name}{'' if parameter.default is Parameter.empty else '='}")
    return written


def breaks(then: Description, now: Description, name: str) -> Iterator[str]:
    """Yield each way in which code written for ``then`` can fail with ``now``, prefixed with the changed name."""
    if then["kind"] == "value":
        return
    if then["kind"] != now["kind"]:
        yield f"{name}: was a {then['kind']} and is a {now['kind']}"
        return
    yield from (
        f"{name}: {problem}" for problem in _broken_calls(then.get("parameters", ()), now.get("parameters", ()))
    )
    yield from (f"{name}: is no longer a {base}" for base in _missing(then, now, "bases"))
    yield from (f"{name}.{member}: is newly required" for member in _missing(now, then, "required"))
    for member, value in then.get("values", {}).items():
        if now.get("values", {}).get(member, value) != value:
            yield f"{name}.{member}: had the value {value}"
    for member, before in then.get("members", {}).items():
        after = now.get("members", {}).get(member)
        if after is None:
            yield f"{name}.{member}: is gone"
            continue
        yield from breaks(before, after, f"{name}.{member}")
        if member in then.get("required", ()):  # Gary calls it, and an old implementation accepts no new parameter.
            added = _names(after.get("parameters", ())) - _names(before.get("parameters", ()))
            yield from (f"{name}.{member}: implementations do not take {parameter}" for parameter in sorted(added))


def _missing(these: Description, those: Description, key: str) -> list[str]:
    return [item for item in these.get(key, ()) if item not in those.get(key, ())]


def _broken_calls(then: Sequence[str], now: Sequence[str]) -> Iterator[str]:
    before, after = _positional(then), _positional(now)
    for parameter in sorted(_names(then) - _names(now)):
        yield f"the parameter {parameter} is gone"
    for position, parameter in enumerate(before):
        if parameter in _names(now) and after[position : position + 1] != [parameter]:
            yield f"the parameter {parameter} has moved"
    for parameter in now:
        if not parameter.startswith("*") and not parameter.endswith("=") and parameter not in then:
            yield f"the parameter {parameter} needs a default"


def _names(parameters: Sequence[str]) -> set[str]:
    return {parameter.removesuffix("=") for parameter in parameters} - {"*"}


def _positional(parameters: Sequence[str]) -> list[str]:
    end = next((number for number, parameter in enumerate(parameters) if parameter.startswith("*")), len(parameters))
    return [parameter.removesuffix("=") for parameter in parameters[:end]]


def described(names: Mapping[str, Sequence[str]]) -> dict[str, dict[str, Description]]:
    """Return the descriptions of ``names``, which are grouped by module."""
    return {
        module: {name: describe(getattr(import_module(module), name)) for name in of_module}
        for module, of_module in names.items()
    }


if __name__ == "__main__":
    json.dump(described(json.load(sys.stdin)), sys.stdout)
