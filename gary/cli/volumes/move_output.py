"""The plan, progress and result of a data move, as lines of text."""

from __future__ import annotations

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_strings, cell, rows_of
from gary.cli.output.sizes import format_size
from gary.text.shell_commands import shell_command


def slots_of(move: Answer) -> str:
    return ", ".join(as_strings(move.get("slots")))


def plan_lines(app: str, move: Answer) -> list[str]:
    """Return what a move copies and what it leaves out."""
    verb = "would move" if move.get("step") == "planned" else "moving"
    return [
        f"{verb} {slots_of(move)} of {app} from {cell(move.get('from'))} to {cell(move.get('to'))}",
        *([_replicated_line(move)] if move.get("is_replicated") else []),
        *(f"  {_name(row)}: {format_size(row.get('size_bytes'))}" for row in rows_of(move, "data")),
        *(
            f"  not copied: {cell(row.get('name'))} of {cell(row.get('slot'))}, because {cell(row.get('reason'))}"
            for row in rows_of(move, "left_out")
        ),
    ]


def _replicated_line(move: Answer) -> str:
    what = "has a copy, and gets only the latest changes" if move.get("has_copy") else "has no copy yet"
    return (
        f"  replicated data: {format_size(move.get('size_bytes')) or 'not measured yet'}; {cell(move.get('to'))} {what}"
    )


def _name(row: Answer) -> str:
    name = cell(row.get("name"))
    if row.get("kind") == "anonymous":
        return f"anonymous volume at {name} of {cell(row.get('slot'))}"
    return f"volume {name}" if row.get("kind") == "volume" else name


def step_line(app: str, move: Answer) -> str:
    """Return what an unfinished move is doing or waiting for, without the amount that is copied."""
    target, step = cell(move.get("to")), cell(move.get("step"))
    line = {
        "copying": f"copying to {target} while the service runs",
        "stopped": f"stopped the service; copying the rest to {target}",
        "starting": f"starting on {target}",
        "cancelling": f"the service stays stopped until {target} confirms that the move is cancelled",
    }.get(step, step)
    down = list(as_strings(move.get("down")))
    if down:
        line += f"; waiting for {' and '.join(down)}, which {'is' if len(down) == 1 else 'are'} down"
    elif move.get("reason") and step != "cancelling":
        line += f" ({cell(move.get('reason'))})"
    if target in down and step in ("stopped", "cancelling") and not move.get("is_replicated"):
        slot = next(iter(as_strings(move.get("slots"))), "")
        line += f". If {target} is switched off: {shell_command('gary move {}/{} --cancel --force', app, slot)}"
    return line


def amount(move: Answer) -> str:
    """Return how much the current copy has handled, or an empty string if that is unknown."""
    copied, size = move.get("copied_bytes"), move.get("size_bytes")
    if not copied or not isinstance(size, int):
        return ""
    return f"{format_size(min(copied, size))} of {format_size(size)}"


def result_lines(app: str, move: Answer) -> list[str]:
    """Return where a finished move has left which data."""
    source, target = cell(move.get("from")), cell(move.get("to"))
    volumes = [cell(row.get("volume")) for row in rows_of(move, "data") if row.get("volume")]
    paths = [cell(row.get("name")) for row in rows_of(move, "data") if not row.get("volume")]
    lines = [f"moved {slots_of(move)} of {app} to {target}"]
    if move.get("is_replicated"):
        return lines
    lines += [f"an earlier copy on {target} was set aside as {name}" for name in as_strings(move.get("set_aside"))]
    lines.append(f"the old data stays on {source} until you remove it:")
    lines += [f"  run '{shell_command('gary volumes --remove {}', name)}' there" for name in volumes]
    return [*lines, *(f"  {path}" for path in paths)]
