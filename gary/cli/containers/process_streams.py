"""Connect this process's standard streams, terminal and signals to a process in a container."""

from __future__ import annotations

import os
import queue
import select
import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from types import FrameType
from typing import Final, NoReturn

import typer

from gary.cli.containers.container_streams import stream_errors
from gary.cli.exit_codes import BadInput
from gary.model.errors import CommandError, ErrorCode
from gary.transfer.containers.channel import DATA_BYTES_MAX, STDERR, STDOUT, Channel
from gary.transfer.containers.client import Target
from gary.transfer.errors import PeerFailed, TransferFailed
from gary.transfer.protocol import number

STDIN: Final = 0
SIGNALS_FORWARDED_MAX: Final = 2
"""The next SIGINT or SIGTERM ends the CLI, as with ``docker run``."""


@dataclass(frozen=True, slots=True)
class Stdio:
    """What ``-i`` (``has_input``) and ``-t`` (``is_terminal``) ask for."""

    has_input: bool = False
    is_terminal: bool = False

    def check(self) -> None:
        """Raise ``BadInput`` if a terminal is to be passed on, but standard input is none."""
        if self.has_input and self.is_terminal and not os.isatty(STDIN):
            raise BadInput("cannot use -t: standard input is not a terminal", hint="use -i without -t for a pipe")


@dataclass(frozen=True, slots=True)
class ExecOptions:
    """A command for ``execute``. Each entry of ``environment`` is ``NAME=VALUE``."""

    command: Sequence[str]
    environment: Sequence[str] = field(default=(), repr=False)
    user: str = ""
    workdir: str = ""
    is_detached: bool = False


def execute(target: Target, options: ExecOptions, stdio: Stdio) -> int:
    """Run a command in the container, and return its exit code. Raises ``CommandError`` if the stream breaks."""
    request = {
        "command": list(options.command),
        "environment": list(options.environment),
        "user": options.user,
        "workdir": options.workdir,
        "detach": options.is_detached,
        "input": stdio.has_input,
        "terminal": stdio.is_terminal,
    }
    # An interactive shell ignores both signals. Without forwarding they end the CLI, and the shell gets SIGHUP.
    return _stream(target, request, stdio, lambda: None, forwards_signals=not stdio.is_terminal)


def attach(target: Target, stdio: Stdio, start: Callable[[], None]) -> int:
    """Attach to a container that has not started yet, call ``start``, and return the container's exit code.

    ``stdio`` must match the container's ``stdin_open`` and ``tty``. Exceptions from ``start`` propagate. Raises
    ``CommandError`` if the stream breaks, which does not stop the container.
    """
    return _stream(target, {}, stdio, start, forwards_signals=True)


def _stream(
    target: Target, request: Mapping[str, object], stdio: Stdio, start: Callable[[], None], *, forwards_signals: bool
) -> int:
    with ExitStack() as stack:
        with stream_errors("start the command in", target):
            channel = stack.enter_context(target.connect())
            size = _terminal_size() if stdio.is_terminal else None
            channel.send_request({**request, "size": size})
            channel.receive()  # The worker is ready.
        start()
        try:
            stack.enter_context(_handling_signals(channel, stdio, size, forwards=forwards_signals))
            if stdio.has_input and stdio.is_terminal:
                stack.enter_context(_raw_terminal())
            if stdio.has_input:
                threading.Thread(target=_send_input, args=(channel,), daemon=True).start()
            return _receive_output(channel)
        except TransferFailed as error:
            raise CommandError(
                ErrorCode.UNAVAILABLE,
                f"the stream from {target.name} broke: {error}",
                "the command may not have finished, and its output may be incomplete",
            ) from error


def _receive_output(channel: Channel) -> int:
    while True:
        message, data = channel.receive()
        if "exit" in message:
            return number(message, "exit", 255)
        if not data:
            raise PeerFailed("invalid transfer message: expected output or an exit code")
        write_all(STDERR if message.get("stream") == STDERR else STDOUT, data)


def write_all(descriptor: int, data: bytes | bytearray) -> None:
    """Write bytes to a standard stream, unchanged. Raises ``BrokenPipeError`` or ``TransferFailed``."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:  # Another program has made the shared file non-blocking.
            select.select([], [descriptor], [])
        except BrokenPipeError:
            raise
        except OSError as error:
            raise TransferFailed(f"cannot write the output: {error.strerror}") from error


def read_input() -> Iterator[bytes]:
    """Yield standard input as it arrives. Raises ``TransferFailed``."""
    while True:
        try:
            data = os.read(STDIN, DATA_BYTES_MAX)
        except BlockingIOError:
            select.select([STDIN], [], [])
            continue
        except OSError as error:
            raise TransferFailed(f"cannot read standard input: {error.strerror}") from error
        if not data:
            return
        yield data


def _send_input(channel: Channel) -> None:
    try:
        for data in read_input():
            channel.send_data(data)
        channel.send(eof=True)
    except PeerFailed:
        return  # The thread that receives reports a lost connection, after the output that has arrived.
    except TransferFailed as error:
        if not channel.has_failed():
            channel.abort(error)


def _terminal_size() -> list[int] | None:
    for descriptor in (STDOUT, STDIN, STDERR):
        with suppress(OSError):  # It is not a terminal.
            columns, rows = os.get_terminal_size(descriptor)
            return [rows, columns] if rows and columns else None
    return None


@contextmanager
def _raw_terminal() -> Iterator[None]:
    """Pass every key to the container's terminal during the block, including Ctrl-C."""
    import termios
    import tty

    saved = termios.tcgetattr(STDIN)
    try:
        tty.setraw(STDIN, termios.TCSADRAIN)
        yield
    finally:
        with suppress(termios.error):  # The terminal has hung up.
            termios.tcsetattr(STDIN, termios.TCSADRAIN, saved)


@contextmanager
def _handling_signals(channel: Channel, stdio: Stdio, size: list[int] | None, *, forwards: bool) -> Iterator[None]:
    """Pass signals and terminal sizes to the process. Any other fatal signal unwinds the stack before the CLI exits."""
    urgent: queue.SimpleQueue[Mapping[str, object] | None] = queue.SimpleQueue()  # A signal handler may use this kind.
    forwarded = 0

    def leave(number: int, _frame: FrameType | None) -> NoReturn:
        raise typer.Exit(128 + number)

    def forward(number: int, frame: FrameType | None) -> None:
        nonlocal forwarded
        if (forwarded := forwarded + 1) > SIGNALS_FORWARDED_MAX:
            leave(number, frame)
        urgent.put({"signal": signal.Signals(number).name})

    def send() -> None:
        with suppress(TransferFailed):  # The thread that receives reports it.
            while (message := urgent.get()) is not None:
                channel.send_urgent(**message)

    handlers: dict[int, Callable[[int, FrameType | None], None]] = {signal.SIGHUP: leave, signal.SIGQUIT: leave}
    handlers |= dict.fromkeys((signal.SIGINT, signal.SIGTERM), forward if forwards else leave)
    handlers = {number: handler for number, handler in handlers.items() if signal.getsignal(number) != signal.SIG_IGN}
    if stdio.is_terminal:
        handlers[signal.SIGWINCH] = lambda *_: urgent.put({"size": _terminal_size()})
    with ExitStack() as stack:
        for caught, handler in handlers.items():
            stack.callback(signal.signal, caught, signal.signal(caught, handler))
        stack.callback(urgent.put, None)
        if stdio.is_terminal and _terminal_size() != size:
            urgent.put({"size": _terminal_size()})
        threading.Thread(target=send, daemon=True).start()
        yield
