"""Questions to the world: what each asks, what answers it, and who waits for that.

The core asks with one effect, ``RequestIo``, and hears the answer by one input, ``Agent.answered``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from gary.network.base import PrivateNetwork, Taken, Wanted
from gary.runtime.base import Volume
from gossip.transport import Credentials

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class IoRequest(Generic[T_co]):
    """One that is answered with a ``T_co``, or ``IoFailure``."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class IoFailure:
    """The world failed: what was asked for was not done, for that ``reason``."""

    reason: str


@dataclass(frozen=True, slots=True)
class SendJoinRequest(IoRequest[bytes]):
    """Say ``frame`` to whoever lives at ``address``, as ``guest`` with ``credentials``. What do they say?

    The answer begins with ``addressee``: other frames are for others who came with the same invitation.
    """

    address: str
    guest: str
    credentials: Credentials = field(repr=False)
    frame: bytes
    addressee: bytes


@dataclass(frozen=True, slots=True)
class InstallCredentials(IoRequest[None]):
    """Show these to peers from now on."""

    credentials: Credentials = field(repr=False)


@dataclass(frozen=True, slots=True)
class Dial(IoRequest[Sequence[str]]):
    """Connect to all ports of a node at ``address`` and hang up. Why did that fail, for each port where it did?"""

    address: str


@dataclass(frozen=True, slots=True)
class ProbePort(IoRequest[str]):
    """What keeps TCP from ``port`` of the host at ``address``? Empty: nothing, whether anybody listens there or not."""

    address: str
    port: int


@dataclass(frozen=True, slots=True)
class DiskFacts:
    """The state directory. ``free_files`` None: its file system has no limit of them. ``exposed``: the directory and
    then its entries, if other users may use them. ``failure``: why it cannot be looked at.
    """

    path: str
    free_bytes: int = 0
    free_files: int | None = None
    exposed: tuple[str, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class InspectDisk(IoRequest[DiskFacts]):
    """What does the disk look like that has this node's state?"""


@dataclass(frozen=True, slots=True)
class VolumesSeen:
    """``found``: the volumes of each runtime that has some; ``failures``: why others did not say."""

    found: Mapping[str, Sequence[Volume]] = field(default_factory=dict)
    failures: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ListVolumes(IoRequest[VolumesSeen]):
    """Which volumes are on this host?"""

    with_sizes: bool


@dataclass(frozen=True, slots=True)
class RemoveVolume(IoRequest[None]):
    """Have ``runtime`` delete it with all that is in it."""

    runtime: str
    name: str


@dataclass(frozen=True, slots=True)
class ApplyNetwork(IoRequest[None]):
    """Make this host's private networks what they ought to be."""

    wanted: Wanted


@dataclass(frozen=True, slots=True)
class AnswerNames(IoRequest[None]):
    """Answer for the names of these networks, and leave the rest of them as it is."""

    networks: tuple[PrivateNetwork, ...]


@dataclass(frozen=True, slots=True)
class ProbeTunnel(IoRequest[Mapping[bytes, int]]):
    """How large a packet gets to each of these peers and back? By their keys; 0: none."""

    wanted: Wanted


@dataclass(frozen=True, slots=True)
class ListRoutes(IoRequest[Sequence[Taken]]):
    """Which addresses mean something on this host?"""


@dataclass(frozen=True, slots=True)
class RequestIo:
    """Find the answer to ``question``, then call ``Agent.answered`` with it, or with ``IoFailure``."""

    number: int
    question: IoRequest[Any]


def _never(reason: str) -> None:
    raise AssertionError(f"this question always has an answer: {reason}")


class IoRequests:
    """Those that are open."""

    def __init__(self, next_number: Callable[[], int], emit: Callable[[Sequence[RequestIo]], None]) -> None:
        self._next_number = next_number
        self._emit = emit
        self._open: dict[int, tuple[Callable[[Any], None], Callable[[str], None]]] = {}

    def ask(
        self, question: IoRequest[T], answered: Callable[[T], None], failed: Callable[[str], None] = _never
    ) -> None:
        """One of the two is called later; ``failed`` with the reason."""
        number = self._next_number()
        self._open[number] = answered, failed
        self._emit([RequestIo(number, question)])

    def answered(self, number: int, answer: object) -> None:
        answered, failed = self._open.pop(number)
        if isinstance(answer, IoFailure):
            failed(answer.reason)
        else:
            answered(answer)
