"""Replace the identical methods that Python generates for each dataclass with one copy. This saves over 2 MB."""

from __future__ import annotations

from dataclasses import FrozenInstanceError, fields
from inspect import unwrap
from reprlib import recursive_repr
from typing import Any


def share_methods(kind: type) -> None:
    """Replace the generated ``__repr__`` of a dataclass, and the guards of a frozen one. They behave as before."""
    for name, shared in (("__repr__", _repr), ("__setattr__", _setattr), ("__delattr__", _delattr)):
        code = getattr(unwrap(vars(kind).get(name, object)), "__code__", None)
        if code is not None and code.co_filename == "<string>":
            setattr(kind, name, shared)


@recursive_repr()
def _repr(self: Any) -> str:
    """A subclass that inherits this method does not show its own fields, which may be secret."""
    owner = next(kind for kind in type(self).__mro__ if vars(kind).get("__repr__") is _repr)
    shown = (f"{each.name}={getattr(self, each.name)!r}" for each in fields(owner) if each.repr)
    return f"{type(self).__qualname__}({', '.join(shown)})"


def _is_frozen(instance: Any, name: str) -> bool:
    """A subclass that is no dataclass may have further attributes."""
    return "__dataclass_fields__" in vars(type(instance)) or name in instance.__dataclass_fields__


def _setattr(self: object, name: str, value: object) -> None:
    if _is_frozen(self, name):
        raise FrozenInstanceError(f"cannot assign to field {name!r}")
    object.__setattr__(self, name, value)


def _delattr(self: object, name: str) -> None:
    if _is_frozen(self, name):
        raise FrozenInstanceError(f"cannot delete field {name!r}")
    object.__delattr__(self, name)
