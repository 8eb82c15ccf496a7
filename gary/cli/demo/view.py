"""Display the demo's progress and which node runs each replica: a live table in a terminal, otherwise lines."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from rich import box
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from gary.cli.status.replica_table import slot_line
from gary.cli.terminal import print_stderr, stderr_console, stderr_is_terminal

if TYPE_CHECKING:
    from gary.protocol.replies.status import SlotRow, StatusReply

_UP_STATES = ("alive", "suspect", "not used")
_STATE_STYLES = {"healthy": "green", "starting": "yellow"}


class DemoView(Protocol):
    def tell(self, text: str) -> None:
        """Print a message about the start or the result of a stage of the demo."""

    def update(self, status: StatusReply, elapsed_s: float) -> None:
        """Display the deployment's ``status``. ``elapsed_s`` is the time since the current stage began."""

    def close(self) -> None: ...


def view_for(names: Sequence[str]) -> DemoView:
    return DemoTable(names) if stderr_is_terminal() else DemoLines()


class DemoLines:
    """A demo display for logs and pipes, which prints a line whenever a replica or a node changes its state."""

    def __init__(self) -> None:
        self._shown: dict[str, str] = {}

    def tell(self, text: str) -> None:
        print_stderr(text)

    def update(self, status: StatusReply, elapsed_s: float) -> None:
        lines = {slot["slot"]: slot_line(slot) for slot in status["slots"]}
        lines |= {f"member {member['name']}": f"{member['name']} is {member['status']}" for member in status["members"]}
        for key, line in lines.items():
            if self._shown.get(key) != line:
                print_stderr(f"  {elapsed_s:5.2f} s  {line}")
        self._shown = lines

    def close(self) -> None:
        pass


class DemoTable:
    """A demo display for terminals: messages, followed by a live table of the nodes and their replicas."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = tuple(names)
        self._live = Live(console=stderr_console(), auto_refresh=False)
        self._live.start()

    def tell(self, text: str) -> None:
        self._live.console.print(text)

    def update(self, status: StatusReply, elapsed_s: float) -> None:
        self._live.update(self._render(status, elapsed_s), refresh=True)

    def close(self) -> None:
        self._live.update("", refresh=True)
        self._live.stop()

    def _render(self, status: StatusReply, elapsed_s: float) -> RenderableType:
        table = Table("NODE", "STATUS", "REPLICAS", box=box.SIMPLE_HEAD, show_edge=False, header_style="bold")
        members = {member["name"]: member["status"] for member in status["members"]}
        for name in self._names:
            state = members.get(name, "not used")
            table.add_row(Text(name), Text(state, "" if state in _UP_STATES else "red"), _promises(status, name, state))
        unassigned = [slot for slot in status["slots"] if not slot["node"]]
        if unassigned:
            table.add_row(Text("unassigned", "red"), "", _slots(unassigned, "red"))
        healthy = sum(service["healthy"] for service in status["services"])
        wanted = sum(service["wanted"] for service in status["services"])
        return Group(table, Text(f"{elapsed_s:5.1f} s   {healthy} of {wanted} healthy", "bold"))


def _promises(status: StatusReply, name: str, state: str) -> Text:
    replicas = [slot for slot in status["slots"] if slot["node_name"] == name]
    return _slots(replicas, None if state in _UP_STATES else "red strike")


def _slots(slots: Sequence[SlotRow], style: str | None) -> Text:
    labels = [Text(slot["slot"], style or _STATE_STYLES.get(slot["state"], "red")) for slot in slots]
    return Text("  ").join(labels)
