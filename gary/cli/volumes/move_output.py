"""The plan, progress and result of a data move, as lines of text."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.sizes import format_size
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import ForSlots
    from gary.protocol.replies.volumes import MovedData, MoveRow


def slots_of(move: ForSlots) -> str:
    return ", ".join(move["slots"])


def plan_lines(app: str, move: MoveRow) -> list[str]:
    """Return what a move copies and what it leaves out."""
    verb = "would move" if move["step"] == "planned" else "moving"
    return [
        f"{verb} {slots_of(move)} of {app} from {move['from']} to {move['to']}",
        *([_replicated_line(move)] if move.get("is_replicated") else []),
        *(f"  {_name(row)}: {format_size(row['size_bytes'])}" for row in move["data"]),
        *(f"  not copied: {row['name']} of {row['slot']}, because {row['reason']}" for row in move["left_out"]),
    ]


def _replicated_line(move: MoveRow) -> str:
    what = "has a copy, and gets only the latest changes" if move.get("has_copy") else "has no copy yet"
    return f"  replicated data: {format_size(move['size_bytes']) or 'not measured yet'}; {move['to']} {what}"


def _name(row: MovedData) -> str:
    name = row["name"]
    if row["kind"] == "anonymous":
        return f"anonymous volume at {name} of {row['slot']}"
    return f"volume {name}" if row["kind"] == "volume" else name


def step_line(app: str, move: MoveRow) -> str:
    """Return what an unfinished move is doing or waiting for, without the amount that is copied."""
    target, step = move["to"], move["step"]
    line = {
        "copying": f"copying to {target} while the service runs",
        "stopped": f"stopped the service; copying the rest to {target}",
        "starting": f"starting on {target}",
        "cancelling": f"the service stays stopped until {target} confirms that the move is cancelled",
    }.get(step, step)
    down = move["down"]
    if down:
        line += f"; waiting for {' and '.join(down)}, which {'is' if len(down) == 1 else 'are'} down"
    elif move["reason"] and step != "cancelling":
        line += f" ({move['reason']})"
    if target in down and step in ("stopped", "cancelling") and not move.get("is_replicated"):
        slot = move["slots"][0]
        line += f". If {target} is switched off: {shell_command('gary move {}/{} --cancel --force', app, slot)}"
    return line


def amount(move: MoveRow) -> str:
    """Return how much the current copy has handled, or an empty string if that is unknown."""
    copied, size = move["copied_bytes"], move["size_bytes"]
    if not copied or size is None:
        return ""
    return f"{format_size(min(copied, size))} of {format_size(size)}"


def result_lines(app: str, move: MoveRow) -> list[str]:
    """Return where a finished move has left which data."""
    source, target = move["from"], move["to"]
    volumes = [row["volume"] for row in move["data"] if row["volume"]]
    paths = [row["name"] for row in move["data"] if not row["volume"]]
    lines = [f"moved {slots_of(move)} of {app} to {target}"]
    if move.get("is_replicated"):
        return lines
    lines += [f"an earlier copy on {target} was set aside as {name}" for name in move["set_aside"]]
    lines.append(f"the old data stays on {source} until you remove it:")
    lines += [f"  run '{shell_command('gary volumes --remove {}', name)}' there" for name in volumes]
    return [*lines, *(f"  {path}" for path in paths)]
