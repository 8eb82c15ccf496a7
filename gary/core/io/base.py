"""The base class of IO requests. It imports nothing of Gary, so that the certificate issuer's process starts fast."""

from typing import Generic, TypeVar

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class IoRequest(Generic[T_co]):
    """Base class of IO requests. The result is a ``T_co``, or an ``IoFailure``."""

    __slots__ = ()
