"""Every name that the docs of a release show can still be imported from the same module, and used as before."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest

from tests.releases import recorded
from tests.releases.surface import breaks, describe

ANNOUNCED = {}
"""The breaks that the changelog lists, because users gain from them."""


def broken_since(version: str) -> Iterator[str]:
    for module, name, then in recorded.api(version):
        try:
            now = getattr(import_module(module), name)
        except (ImportError, AttributeError):
            yield f"{module}.{name}: is gone"
        else:
            yield from breaks(then, describe(now), f"{module}.{name}")


@pytest.mark.parametrize("version", recorded.releases())
def test_the_public_names_of_a_release_still_work(version: str) -> None:
    assert list(broken_since(version)) == ANNOUNCED.get(version, [])


def breaking_changes(then: str, now: str) -> list[str]:
    """Return the breaking changes if the source of a name ``it`` changes from ``then`` to ``now``."""

    def described(source: str) -> Any:
        scope: dict[str, Any] = {"__name__": __name__}
        imports = "from abc import *; from dataclasses import *; from enum import *; from typing import *"
        exec(compile(f"{imports}\n{source}", "example", "exec", dont_inherit=True), scope)
        return describe(scope["it"])

    return list(breaks(described(then), described(now), "it"))


DATA = "@dataclass\nclass it: a: int; b: int = 0"
PROTOCOL = "class it(Protocol):\n def f(self, a): ..."


@pytest.mark.parametrize(
    ("then", "now", "expected"),
    [
        ("def it(a, b=0): ...", "def it(a=0, b=1, c=2, *, d=3): ...", []),
        ("def it(*, a, b): ...", "def it(b, a): ...", []),
        ("def it(a): ...", "def it(b=0): ...", ["it: the parameter a is gone"]),
        ("def it(a): ...", "def it(*, a): ...", ["it: the parameter a has moved"]),
        ("def it(a=0): ...", "def it(a): ...", ["it: the parameter a needs a default"]),
        ("def it(**a): ...", "def it(): ...", ["it: the parameter **a is gone"]),
        ("def it(): ...", "async def it(): ...", ["it: was a function and is a coroutine"]),
        (DATA, f"{DATA}; c: int = 0", []),
        (DATA, "@dataclass\nclass it: a: int; c: int = 0; b: int = 0", ["it: the parameter b has moved"]),
        (
            DATA,
            "@dataclass\nclass it: b: int = 0",
            ["it: the parameter a is gone", "it: the parameter b has moved", "it.a: is gone"],
        ),
        (
            "class it(NamedTuple): a: int",
            "class it(NamedTuple): a: int; b: int",
            ["it: the parameter b needs a default"],
        ),
        ("class it:\n def __init__(self): self.a = 0", "class it:\n def __init__(self, a=0): ...", ["it.a: is gone"]),
        ("class it(Enum): A = 1", "class it(Enum): A = 2; B = 3", ["it.A: had the value 1"]),
        ("class it(Enum): A = 1", "class it(Enum): B = 1", ["it.A: is gone"]),
        ("class it(OSError): ...", "class it(Exception): ...", ["it: is no longer a OSError"]),
        ("class it(ABC): ...", "class it(ABC):\n @abstractmethod\n def f(self): ...", ["it.f: is newly required"]),
        (PROTOCOL, f"{PROTOCOL}\n b: int", ["it.b: is newly required"]),
        (PROTOCOL, "class it(Protocol):\n def f(self, a, b=0): ...", ["it.f: implementations do not take b"]),
    ],
)
def test_changes_that_break_callers_or_implementations_are_found(then: str, now: str, expected: list[str]) -> None:
    assert breaking_changes(then, now) == expected
