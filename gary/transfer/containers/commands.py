"""The worker's side of a stream to a process: a command that it starts in the container, or the container's own."""

from __future__ import annotations

import queue
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from typing import Final

from gary.docker_client.client import EngineError, Json
from gary.docker_client.containers import Attachment, ContainerApi, Exec
from gary.transfer.containers.channel import STDERR, Channel
from gary.transfer.containers.processes import is_visible, signal_command
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.protocol import Message, number, string_list

EXIT_WAIT_S: Final = 5.0
"""How long the engine may take to report the exit code after the output has ended."""
CANNOT_RUN: Final = 126
NOT_FOUND: Final = 127
_START_FAILED: Final = b"OCI runtime exec failed"
"""Docker reports a command that it cannot start only through the command's standard output, which begins so."""
_NOT_FOUND_PHRASES: Final = ("executable file not found", "no such file or directory")
_SIGNALS: Final = {"SIGINT": signal.SIGINT, "SIGTERM": signal.SIGTERM}
_CUT_OFF: Final = "the container engine ended the output before the process had exited"


def run_command(channel: Channel, engine: ContainerApi, *, is_privileged: bool) -> None:
    """Run the command that the client requests, and send its exit code. If the stream breaks, send it SIGHUP."""
    request = channel.receive_request()
    is_terminal, is_detached = request.get("terminal") is True, request.get("detach") is True
    size = _size(request)
    options = {
        "Cmd": string_list(request, "command"),
        "Env": string_list(request, "environment"),
        "User": str(request.get("user", "")),
        "WorkingDir": str(request.get("workdir", "")),
        "Privileged": is_privileged,
        "Tty": is_terminal,
        "AttachStdin": request.get("input") is True and not is_detached,
        "AttachStdout": not is_detached,
        "AttachStderr": not is_detached,
    }
    command = Exec(engine, {**options, "ConsoleSize": size} if size else options)
    channel.check()
    if is_detached:
        channel.send(ready=True)
        channel.send(exit=_start_detached(command, channel))
        return
    send_signal = partial(_signal_command, engine, command)
    with command.start() as attachment:
        try:
            channel.on_urgent = partial(_handle_urgent, channel, command.resize, send_signal)
            if size:
                channel.on_urgent({"size": size})  # Engines before Docker 23 ignore ``ConsoleSize``.
            with _feeding(channel, attachment, has_input=bool(options["AttachStdin"])):
                try:
                    exit_code = _send_output_of(command, channel, attachment)
                except (TransferFailed, EngineError):
                    # This precedes the end of the input, which the command would take for complete.
                    with suppress(TransferFailed, EngineError):  # The first error is the one to report.
                        send_signal(signal.SIGHUP)
                    raise
        finally:
            channel.on_urgent = lambda message: None
    channel.send(exit=exit_code)


def _start_detached(command: Exec, channel: Channel) -> int:
    try:
        command.start_detached()
    except EngineError as error:
        if "OCI " not in str(error):
            raise
        return _report_failed_start(channel, f"{error}\n")
    return 0


def _report_failed_start(channel: Channel, reason: str) -> int:
    """Send the runtime's error as the command's standard error, and return the exit code that a shell would."""
    channel.send_data(reason.encode(), stream=STDERR)
    return NOT_FOUND if "chdir" not in reason and any(map(reason.__contains__, _NOT_FOUND_PHRASES)) else CANNOT_RUN


def _send_output_of(command: Exec, channel: Channel, attachment: Attachment) -> int:
    with channel.on_failure(attachment.socket.stop_receiving):
        channel.send(ready=True)
        output = attachment.output()
        first = next(output, None)
        if first is not None and first[1].startswith(_START_FAILED) and not command.inspect().get("Pid"):
            reason = b"".join(data for _, data in chain([first], output))
            return _report_failed_start(channel, reason.decode(errors="replace"))
        for stream, data in chain([first] if first else [], output):
            channel.send_data(data, stream=stream)
    if (code := command.exit_code(EXIT_WAIT_S, channel.check)) is None:
        raise EngineError(_CUT_OFF)
    return code


def _signal_command(engine: ContainerApi, command: Exec, number: signal.Signals) -> None:
    deadline = time.monotonic() + EXIT_WAIT_S
    while not (state := command.inspect()).get("Pid") and state.get("ExitCode") is None:  # It is still starting.
        if time.monotonic() > deadline:
            break
        time.sleep(0.02)
    try:
        if state.get("Running"):
            signal_command(engine.container, state.get("Pid"), number)
    except OSError as error:
        # If the container's main process is visible, a command that is not has just exited.
        has_exited = isinstance(error, ProcessLookupError) and is_visible(engine)
        if not has_exited:
            raise TransferFailed(
                f"cannot send {number.name} to the command ({error.strerror}), so it may still be running"
            ) from error


def attach(channel: Channel, engine: ContainerApi) -> None:
    """Attach to a container that has not started yet, stream until it exits, and send its exit code."""
    request = channel.receive_request()
    inspected = engine.inspect()
    if (inspected.get("State") or {}).get("Status") not in ("created", "configured", "initialized"):
        raise TransferFailed("cannot attach to the container: it has already started")
    config = inspected.get("Config") or {}
    has_input = bool(config.get("OpenStdin"))
    container = _StartingContainer(channel, engine, _size(request) if config.get("Tty") else None)
    with engine.attach(has_input=has_input, is_terminal=bool(config.get("Tty"))) as attachment:
        channel.on_urgent = container.handle_urgent
        threading.Thread(target=container.watch, args=(inspected,), daemon=True).start()
        with _feeding(channel, attachment, has_input=has_input), channel.on_failure(attachment.socket.stop_receiving):
            channel.send(ready=True)
            for stream, data in attachment.output():
                channel.send_data(data, stream=stream)
    channel.check()
    channel.send(exit=container.exit_code())


class _StartingContainer:
    """Follows a container's events, and holds back signals and the terminal's size until it runs."""

    def __init__(self, channel: Channel, engine: ContainerApi, size: list[int] | None) -> None:
        self._channel = channel
        self._engine = engine
        self._lock = threading.Lock()
        self._held: dict[str, object] | None = {"size": size} if size else {}
        self._exit_codes: queue.SimpleQueue[int] = queue.SimpleQueue()

    def handle_urgent(self, message: Message) -> None:
        with self._lock:
            if self._held is None:
                _handle_urgent(self._channel, self._engine.resize, self._kill, message)
            else:
                self._held |= {key: message[key] for key in ("size", "signal") if key in message}

    def _kill(self, number: signal.Signals) -> None:
        try:
            self._engine.kill(number.name)
        except EngineError as error:
            if error.status not in (404, 409):  # The container has just exited.
                raise

    def watch(self, inspected: Json) -> None:
        # The engine's ``wait`` is not used: it reports exit code 0 for a container that is removed before it starts.
        reason = "the container engine closed the connection; check that it is running"
        try:
            for action, attributes in self._engine.events(inspected):
                if action == "start":
                    with self._lock:
                        held, self._held = self._held, None
                        _handle_urgent(self._channel, self._engine.resize, self._kill, held or {})
                elif action == "die" and self._held is None and str(attributes.get("exitCode")).isdecimal():
                    self._exit_codes.put(int(attributes["exitCode"]))
                    return
                elif action in ("die", "destroy", "remove"):
                    reason = "the container did not start"
                    break
        except EngineError as error:
            reason = str(error)
        self._channel.abort(TransferFailed(reason))

    def exit_code(self) -> int:
        try:
            return self._exit_codes.get(timeout=EXIT_WAIT_S)
        except queue.Empty:
            self._channel.check()
            raise EngineError(_CUT_OFF if self._held is None else "the container did not start") from None


def _size(message: Message) -> list[int] | None:
    """Return the rows and columns in a message, if it has them."""
    match message.get("size"):
        case None:
            return None
        case [rows, columns]:
            return [number({"size": value}, "size", 2**16 - 1) for value in (rows, columns)]
    raise PeerFailed("invalid transfer message: 'size' must be the rows and columns of a terminal")


def _handle_urgent(
    channel: Channel, resize: Callable[[int, int], None], send: Callable[[signal.Signals], None], message: Message
) -> None:
    try:
        if size := _size(message):
            with suppress(EngineError):  # The process has exited, which its output shows.
                resize(*size)
        if number := _SIGNALS.get(str(message.get("signal"))):
            send(number)
    except (TransferFailed, EngineError) as error:
        channel.abort(TransferFailed(str(error)))


@contextmanager
def _feeding(channel: Channel, attachment: Attachment, *, has_input: bool) -> Iterator[None]:
    """Pass the client's input to the process during the block."""

    def feed() -> None:
        # The channel's errors also reach the thread that sends the output. A process need not read all its input.
        with suppress(TransferFailed, OSError):
            while data := channel.receive()[1]:
                attachment.socket.send(data)
            attachment.end_input()

    if has_input:
        threading.Thread(target=feed, daemon=True).start()
    try:
        yield
    finally:
        attachment.socket.shut_down()
