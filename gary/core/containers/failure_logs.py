"""Record the last failure of each replica on this host, with its cause and the container's last log lines.

The logs are read as soon as a container fails, because the engine deletes them with the container. They are stored on
this node's disk, only while it is a member of the deployment. They are never replicated, because they may be private
(rule 2).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import astuple, dataclass, field, replace
from functools import partial
from itertools import groupby

from gary.core.clock import Clock
from gary.core.deployments.containers.restart_backoff import run_id
from gary.core.host.engines import Engines
from gary.core.io.effects import ReadLogs, StopLogs
from gary.core.storage import stored_records
from gary.core.storage.write_queue import WriteQueue
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import Container, ContainerState, LogWindow, health_check_output

LINES_MAX = 100
SIZE_BYTES_MAX = 16 * 1024
"""The maximum total size of the log lines of one failure."""
CHECK_OUTPUT_LENGTH_MAX = 600
SLOTS_MAX = 32
"""The maximum number of failures that a host stores per deployment. The oldest is dropped first."""
READ_TIMEOUT_S = 3.0
"""The maximum time for which reading a failed container's logs delays its removal or restart."""

Line = tuple[str, str]
"""A log line: the stream (``stdout`` or ``stderr``) and the text."""
_Key = tuple[DeploymentId, Slot]


@dataclass(frozen=True, slots=True)
class Failure:
    """One failure of a container, with its cause and last log lines.

    ``run`` identifies one run of one container. ``generation`` and ``fingerprint`` come from the container's labels.
    ``at_s`` is the Unix time when this node noticed the failure. ``check_output`` is the output of the failed health
    check. ``times_ns`` has the Unix time of each line, or 0 if it is unknown.
    """

    run: str
    generation: str
    fingerprint: str
    at_s: float
    reason: str
    check_output: str = ""
    lines: tuple[Line, ...] = ()
    times_ns: tuple[int, ...] = ()


@dataclass(slots=True)
class Tail:
    """A buffer for the last lines of a log that arrives in chunks. It holds at most ``SIZE_BYTES_MAX`` bytes."""

    _chunks: list[tuple[str, bytes, int]] = field(default_factory=list)
    _size_bytes: int = 0

    def add(self, stream: str, data: bytes, at_ns: int = 0) -> None:
        self._chunks.append((stream, data, at_ns))
        self._size_bytes += len(data)
        while (excess := self._size_bytes - SIZE_BYTES_MAX) > 0:
            oldest_stream, oldest, oldest_ns = self._chunks.pop(0)
            self._size_bytes -= min(excess, len(oldest))
            if excess < len(oldest):
                self._chunks.insert(0, (oldest_stream, oldest[excess:], oldest_ns))

    def lines(self) -> tuple[Line, ...]:
        return tuple(line for line, _ in self._timed_lines())

    def times_ns(self) -> tuple[int, ...]:
        """Return the time of each of the ``lines``, which is that of its last chunk."""
        return tuple(at_ns for _, at_ns in self._timed_lines())

    def _timed_lines(self) -> list[tuple[Line, int]]:
        found: list[tuple[Line, int]] = []
        for stream, group in groupby(self._chunks, key=lambda chunk: chunk[0]):
            chunks = list(group)
            text = b"".join(data for _, data, _ in chunks).decode(errors="replace")
            times_ns = [*(at_ns for _, data, at_ns in chunks for _ in range(data.count(b"\n"))), chunks[-1][2]]
            lines = ((stream, line.rstrip("\r")) for line in text.removesuffix("\n").split("\n"))
            found += zip(lines, times_ns, strict=False)
        return found[-LINES_MAX:]


@dataclass(slots=True)
class _Reading:
    key: _Key
    failure: Failure
    deadline: int
    tail: Tail = field(default_factory=Tail)


class Failures:
    """The store of container failures on this host.

    ``stored``: the records of the table ``deployment``. ``evaluate`` is called once a container's logs have been read.
    """

    def __init__(
        self,
        stored: stored_records.Records,
        clock: Clock,
        engines: Engines,
        write_queue: WriteQueue,
        counters: Counter[str],
        next_number: Callable[[], int],
        emit: Callable[[Sequence[ReadLogs | StopLogs]], None],
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self._clock = clock
        self._engines = engines
        self._write_queue = write_queue
        self._counters = counters
        self._next_number = next_number
        self._emit = emit
        self._evaluate = evaluate
        self._kept: dict[DeploymentId, dict[Slot, Failure]] = {}
        for (id, slot), fields in stored_records.read_failures(stored).items():
            self._kept.setdefault(id, {})[slot] = Failure(*fields)
        self._noticed: dict[DeploymentId, dict[str, tuple[str, ContainerState]]] = {}
        """The run and state of each container that was failing at the last check, by container id."""
        self._readings: dict[int, _Reading] = {}
        self._unwritten: dict[_Key, None] = {}
        self._is_writing = False

    def of(self, id: DeploymentId) -> list[tuple[Slot, Failure]]:
        """Return the last failure of each replica of the deployment ``id`` on this host, newest first."""
        return sorted(self._kept.get(id, {}).items(), key=lambda item: (-item[1].at_s, item[0]))

    def being_read(self, id: DeploymentId) -> set[Slot]:
        """Return the replicas whose logs are being read. Their containers must not be removed or restarted yet."""
        return {reading.key[1] for reading in self._readings.values() if reading.key[0] == id}

    def observe(self, id: DeploymentId, failed: Sequence[tuple[Container, str]]) -> None:
        """Record new failures. ``failed`` lists every container that exited with an error or is unhealthy, with the
        cause.
        """
        before = self._noticed.pop(id, {})
        for container, reason in failed:
            seen = self._noticed.setdefault(id, {})[container.id] = run_id(container), container.state
            last = self._kept.get(id, {}).get(container.labels.slot)
            # The same exit is seen again after an engine outage or agent restart. A health check may fail twice in one
            # run.
            is_known = container.state is ContainerState.EXITED and last is not None and last.run == run_id(container)
            if seen != before.get(container.id) and not (is_known and container.id not in before):
                self.record(id, container.labels.slot, container, reason)

    def record(self, id: DeploymentId, slot: Slot, container: Container, reason: str) -> None:
        """Read the last log lines of ``container``, and keep them as the last failure of ``slot``."""
        runtime, labels, number = self._engines.runtime_of(container.id), container.labels, self._next_number()
        assert runtime is not None
        check_reason = container.reason if container.state is ContainerState.RUNNING else ""
        output = health_check_output(check_reason)[-CHECK_OUTPUT_LENGTH_MAX:]
        failure = Failure(
            run_id(container), labels.generation, labels.fingerprint, self._clock.wall_s(), reason, output
        )
        deadline = self._clock.after(READ_TIMEOUT_S, partial(self._time_out, number))
        self._readings[number] = _Reading((id, slot), failure, deadline)
        self._emit([ReadLogs(number, runtime, container.id, False, LINES_MAX, container.started_at_s, LogWindow())])

    def logged(self, number: int, chunk: tuple[str, bytes] | None, at_ns: int = 0) -> None:
        """Store a chunk of the logs requested by the ``ReadLogs`` with this ``number``. None marks the end."""
        reading = self._readings.get(number)
        if reading is not None and chunk is not None:
            reading.tail.add(*chunk, at_ns)
        elif reading is not None:
            self._clock.forget(reading.deadline)
            self._keep(self._readings.pop(number))

    def _time_out(self, number: int, now: float) -> None:
        reading = self._readings.pop(number)
        reading.tail.add("stderr", f"gary: cannot read all output: timed out after {READ_TIMEOUT_S:g} s".encode())
        self._emit([StopLogs(number)])
        self._keep(reading)

    def _keep(self, reading: _Reading) -> None:
        id, slot = reading.key
        tail = reading.tail
        self._kept.setdefault(id, {})[slot] = replace(reading.failure, lines=tail.lines(), times_ns=tail.times_ns())
        self._unwritten[reading.key] = None
        for oldest, _ in self.of(id)[SLOTS_MAX:]:
            self._counters["failures_dropped"] += 1
            del self._kept[id][oldest]
            self._unwritten[id, oldest] = None
        self._write()
        self._evaluate(id)

    def keep_only(self, held: Collection[DeploymentId]) -> None:
        """Delete the recorded failures of all deployments that are not in ``held``."""
        for number, reading in list(self._readings.items()):
            if reading.key[0] not in held:
                self._clock.forget(self._readings.pop(number).deadline)
                self._emit([StopLogs(number)])
        self._noticed = {id: noticed for id, noticed in self._noticed.items() if id in held}
        for id in [id for id in self._kept if id not in held]:
            self._unwritten |= {(id, slot): None for slot in self._kept.pop(id)}
        self._write()

    def _write(self) -> None:
        """Save changed failures, one write at a time, so that a crash loop cannot fill the queue of a failing disk."""
        if self._is_writing or not self._unwritten:
            return
        writes = []
        for id, slot in self._unwritten:
            failure = self._kept.get(id, {}).get(slot)
            writes.append(
                stored_records.put_failure(id, slot, astuple(failure))
                if failure
                else stored_records.drop_failure(id, slot)
            )
        self._unwritten, self._is_writing = {}, True
        self._write_queue.add(writes, self._written)

    def _written(self, now: float) -> None:
        self._is_writing = False
        self._write()
