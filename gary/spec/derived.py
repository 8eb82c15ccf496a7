"""Keep what is computed from an immutable object in that object, so that both are freed together.

A global cache such as ``lru_cache`` would keep a service, with its passwords, after its application is removed.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar


class Derivable:
    """A base for frozen dataclasses. What it keeps is no field, so it is never compared, copied or encoded."""

    __slots__ = ("__weakref__", "derived")

    derived: dict[object, Any]


_Source = TypeVar("_Source", bound=Derivable)
_Result = TypeVar("_Result")


def derived(function: Callable[[_Source], _Result]) -> Callable[[_Source], _Result]:
    """Compute the pure ``function`` once for each object. Callers must not modify the result."""

    @wraps(function)
    def kept(source: _Source) -> _Result:
        if not hasattr(source, "derived"):
            object.__setattr__(source, "derived", {})
        if function not in source.derived:
            source.derived[function] = function(source)
        result: _Result = source.derived[function]
        return result

    return kept
