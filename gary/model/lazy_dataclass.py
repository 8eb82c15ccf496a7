"""A ``dataclass`` decorator that compiles each method on its first use.

The standard decorator compiles six methods as it creates a frozen class. Gary has 700 such classes, and a process calls
few of those methods. Compiling them all would take an eighth of a command's CPU time, and 4 MB in an agent.

The standard library still reads the fields and creates the slots, so ``fields``, ``replace`` and ``asdict`` work as
usual. It also gets every class that needs more than the options ``frozen`` and ``slots``.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from dataclasses import MISSING, Field, FrozenInstanceError, fields
from functools import partial
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any, NoReturn

__all__ = ["dataclass"]

_Method = Callable[..., Any]


def _init(cls: Any) -> _Method:
    scope: dict[str, Any] = {"__set": object.__setattr__, "__missing": MISSING}
    positional, lines, is_frozen = ["__self"], [], cls.__dataclass_params__.frozen
    keywords: list[str] = []
    for each in fields(cls):
        name = parameter = value = each.name
        if each.default is not MISSING:
            scope[f"__default_{name}"], parameter = each.default, f"{name}=__default_{name}"
        elif each.default_factory is not MISSING:
            scope[f"__new_{name}"], parameter = each.default_factory, f"{name}=__missing"
            value = f"__new_{name}() if {name} is __missing else {name}"
        (keywords if each.kw_only else positional).append(parameter)
        lines.append(f"__set(__self, {name!r}, {value})" if is_frozen else f"__self.{name} = {value}")
    parameters = ", ".join([*positional, "*", *keywords] if keywords else positional)
    return _compile(cls, "__init__", parameters, lines or ["pass"], scope)


def _eq(cls: Any) -> _Method:
    equal = " and ".join(f"self.{each.name} == other.{each.name}" for each in fields(cls) if each.compare)
    lines = [
        "if self is other: return True",
        f"return ({equal or True}) if other.__class__ is self.__class__ else NotImplemented",
    ]
    return _compile(cls, "__eq__", "self, other", lines, globals())


def _hash(cls: Any) -> _Method:
    values = "".join(
        f"self.{each.name}, " for each in fields(cls) if (each.compare if each.hash is None else each.hash)
    )
    return _compile(cls, "__hash__", "self", [f"return hash(({values}))"], globals())


def _repr(cls: Any) -> _Method:
    values = ", ".join(f"{each.name}={{self.{each.name}!r}}" for each in fields(cls) if each.repr)
    line = f"return f'{{self.__class__.__qualname__}}({values})'"
    return recursive_repr()(_compile(cls, "__repr__", "self", [line], globals()))


def _compile(cls: type, name: str, parameters: str, lines: Sequence[str], scope: dict[str, Any]) -> _Method:
    defined: dict[str, _Method] = {}
    exec("\n ".join([f"def {name}({parameters}):", *lines]), scope, defined)
    defined[name].__qualname__ = f"{cls.__qualname__}.{name}"
    return defined[name]


_BUILDERS = {"__init__": _init, "__eq__": _eq, "__hash__": _hash, "__repr__": _repr}


class _LazyMethod:
    """Replaces itself with the method when it is first looked up. Threads that race compile the same one twice."""

    __slots__ = ("_cls", "_name")

    def __init__(self, cls: type, name: str) -> None:
        self._cls, self._name = cls, name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        method = _BUILDERS[self._name](self._cls)
        setattr(self._cls, self._name, method)
        return method.__get__(instance, owner)


def _refuse_assignment(self: object, name: str, value: object) -> NoReturn:
    raise FrozenInstanceError(f"cannot assign to field {name!r}")


def _refuse_deletion(self: object, name: str) -> NoReturn:
    raise FrozenInstanceError(f"cannot delete field {name!r}")


def _get_state(self: Any) -> list[object]:
    return [getattr(self, each.name) for each in fields(self)]


def _set_state(self: Any, state: list[object]) -> None:
    for each, value in zip(fields(self), state, strict=True):
        object.__setattr__(self, each.name, value)


_FROZEN = {"__setattr__": _refuse_assignment, "__delattr__": _refuse_deletion}
_PICKLING = {"__getstate__": _get_state, "__setstate__": _set_state}
"""``pickle`` and ``copy`` would otherwise assign to the frozen slots."""


def _is_simple(cls: type) -> bool:
    return (
        not dataclasses.is_dataclass(cls)
        and not hasattr(cls, "__post_init__")
        and vars(cls).keys().isdisjoint((*_BUILDERS, *_FROZEN, *_PICKLING))
        and all(each.init for each in vars(cls).values() if isinstance(each, Field))
    )


def _dataclass(cls: Any = None, /, *, frozen: bool = False, slots: bool = False, **options: bool) -> Any:
    if cls is None:
        return partial(_dataclass, frozen=frozen, slots=slots, **options)
    if options or not _is_simple(cls):
        return dataclasses.dataclass(cls, frozen=frozen, slots=slots, **options)
    cls.__doc__ = cls.__doc__ or cls.__name__  # The default is the signature, which is slow to format.
    cls = dataclasses.dataclass(cls, init=False, repr=False, eq=False, slots=slots)
    recorded = cls.__dataclass_params__  # A subclass must be frozen if this says so.
    recorded.init, recorded.repr, recorded.eq, recorded.frozen = True, True, True, frozen
    methods: dict[str, object] = {name: _LazyMethod(cls, name) for name in _BUILDERS}
    methods |= {**_FROZEN, **(_PICKLING if slots else {})} if frozen else {"__hash__": None}
    for name, method in methods.items():
        setattr(cls, name, method)
    return cls


if TYPE_CHECKING:
    from dataclasses import dataclass
else:
    dataclass = _dataclass
