"""Effects: the actions, such as starting a container or writing to disk, that the core asks its driver to perform.

Effects must be performed in order. The daemon performs them on the real host, and the simulator in virtual time.
``gossip.Send``, ``gossip.SetTimer`` and ``gossip.CancelTimer`` are passed through unchanged, and ``RequestIo`` is
defined in ``io_requests``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gary.core.io.io_requests import RequestIo
from gary.model.identity import NodeId
from gary.runtime.base import LogWindow, StartRequest
from gary.storage.base import Write
from gossip import CancelTimer, Send, SetTimer


@dataclass(frozen=True, slots=True)
class Alarm:
    """A timer set by the core. Its owner compares ``token`` with the expected value, and ignores stale timers."""

    kind: str
    key: str
    token: int


@dataclass(frozen=True, slots=True)
class SetAlarm:
    """Effect that calls ``Agent.alarm`` with ``alarm`` after ``delay_s``."""

    alarm: Alarm
    delay_s: float


@dataclass(frozen=True, slots=True)
class Persist:
    """Effect that writes to disk, after all earlier writes, then calls ``Agent.persisted`` or ``persist_failed``."""

    token: int
    writes: tuple[Write, ...]


@dataclass(frozen=True, slots=True)
class CreateContainer:
    """Effect that creates a container, if it does not exist, without starting it, then calls ``Agent.operated``."""

    operation: int
    runtime: str
    request: StartRequest


@dataclass(frozen=True, slots=True)
class StartContainer:
    """Effect that starts a container, then calls ``Agent.operated``."""

    operation: int
    runtime: str
    request: StartRequest


@dataclass(frozen=True, slots=True)
class StopContainer:
    """Effect that stops a container, removes it unless ``keeps``, and then calls ``Agent.operated``."""

    operation: int
    runtime: str
    container_id: str
    grace_s: float
    keeps: bool = False


@dataclass(frozen=True, slots=True)
class Observe:
    """Effect that lists the containers of ``nodes`` (all ids of this host), then calls ``Agent.observed``.

    ``is_routine``: nothing waits for the list, so the driver may skip it if it has found no change.
    """

    nodes: tuple[NodeId, ...]
    is_routine: bool = False


@dataclass(frozen=True, slots=True)
class Reply:
    """One item of the response to a local command. ``error`` is set on failure, and ``last`` marks the final item."""

    command: int
    item: Mapping[str, object] = field(default_factory=dict)
    last: bool = True
    error: Mapping[str, object] | None = None


@dataclass(frozen=True, slots=True)
class Event:
    """Something that has happened, as shown by ``gary events``. ``at_s`` is Unix time on this node.

    ``state`` is the new state of ``slot`` on this node, and ``health`` what that means for clients. Or it is the
    ``Presence`` of this node, or of another ``host`` that was running ``slots``. That one was last known to run at
    ``since_s``. ``is_common``: other nodes log the same fact.
    """

    at_s: float
    kind: str
    message: str
    deployment: str = ""
    slot: str = ""
    state: str = ""
    host: str = ""
    slots: tuple[str, ...] = ()
    host_id: NodeId = ""
    health: str = ""
    since_s: float = 0.0
    is_common: bool = False


@dataclass(frozen=True, slots=True)
class SaveJournal:
    """Effect that makes the file of a journal hold ``chunks``, or deletes it if there are none. It has no answer.

    The file has the first ``saved`` ones already, unless an earlier write has failed.
    """

    scope: str
    chunks: tuple[bytes, ...]
    saved: int = 0


@dataclass(frozen=True, slots=True)
class Notify:
    event: Event


@dataclass(frozen=True, slots=True)
class ReadLogs:
    """Effect that reads a container's logs and passes them to ``Agent.logged``.

    If ``tail`` is None, the logs are read from the beginning. ``since_s`` is the start time of the container's last
    run, and excludes earlier runs. With a ``window``, each chunk has its time if the runtime knows it. If the window is
    limited, only its lines are read, and a chunk without a time is an error message.
    """

    stream: int
    runtime: str
    container_id: str
    follow: bool
    tail: int | None
    since_s: float = 0.0
    window: LogWindow | None = None


@dataclass(frozen=True, slots=True)
class StopLogs:
    stream: int


@dataclass(frozen=True, slots=True)
class Expel:
    """Effect that closes all connections to ``node`` and refuses new ones."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class Exit:
    """Effect that makes the agent exit, or with ``restarts`` begin again with what is on its disk."""

    restarts: bool = False


Effect = (
    Send
    | SetTimer
    | CancelTimer
    | SetAlarm
    | Persist
    | CreateContainer
    | StartContainer
    | StopContainer
    | Observe
    | Reply
    | Notify
    | SaveJournal
    | ReadLogs
    | StopLogs
    | RequestIo
    | Expel
    | Exit
)
