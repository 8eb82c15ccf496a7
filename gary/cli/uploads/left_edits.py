"""Ask which edits of the writable relative bind mounts have not reached their hosts, and say how to get them there."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from gary.cli.connection.client import Client
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import print_stderr
from gary.cli.uploads.relative_mounts import OwnCopy
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec.files import shown_path
from gary.spec.host_data import FILE
from gary.spec.upload_modes import modes_in
from gary.text.shell_commands import shell_command
from gary.uploads.content_hashes import identity_of

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.uploads import LeftEdits

_SHOWN_MAX: Final = 10
_NOT_RESTARTED: Final = "not_restarted"
_COPYABLE: Final = ("written", "checkout", "unreadable", "old_modes")


@dataclass(frozen=True, slots=True)
class EditReport:
    """``copies``: the user's copy of each writable path."""

    agent: Client
    copies: Mapping[str, OwnCopy]

    def added_to(self, answer: DeployReply) -> DeployReply:
        """Return the plan of a deploy with the edits that stay behind."""
        rows = [row for row in self._ask(answer, answer.get("kept_mounts", ())) if row["cause"] != _NOT_RESTARTED]
        return {**answer, "left_edits": rows} if rows else answer

    def print_planned(self, answer: DeployReply) -> None:
        self._print(answer["name"], answer.get("left_edits", ()))

    def print_missing(self, answer: DeployReply) -> None:
        """Check a finished deploy. A service may have written to a path after the plan was made."""
        known = {(row["path"], row["node_name"]) for row in answer.get("left_edits", ())}
        rows = self._ask(answer, answer.get("updated_mounts", ()))
        self._print(answer["name"], (row for row in rows if (row["path"], row["node_name"]) not in known))

    def _ask(self, answer: DeployReply, paths: Iterable[str]) -> Iterator[LeftEdits]:
        for path in (path for path in paths if path in self.copies):
            copy = self.copies[path]
            own = {"imprint": copy.imprint, "files": copy.files, "identity": identity_of(Path(copy.source)) or None}
            own["modes"] = copy.modes or None
            try:
                yield from self.agent.call(ops.LEFT_EDITS, app=answer["name"], path=path, **own)["hosts"]
            except (CommandError, AgentUnreachable) as error:
                print_stderr(f"warning: cannot check whether your edits in {shown_path(path)} arrive: {error.message}")

    def _print(self, app: str, rows: Iterable[LeftEdits]) -> None:
        for row in rows:
            print_stderr(*warning_lines(app, row, self.copies[row["path"]]))


def rollback_warnings(rows: Iterable[LeftEdits]) -> Iterator[str]:
    """There is no local copy of the earlier files, so these lines offer no commands."""
    for row in rows:
        yield f"warning: the rollback's changes to {shown_path(row['path'])} stay behind, because {row['reason']}"
        if any(edit["name"] != "." for edit in row["edits"]):
            yield from _edit_lines(row)


def _edit_lines(row: LeftEdits) -> Iterator[str]:
    shown = row["edits"][:_SHOWN_MAX]
    for edit in shown:
        conflict = f" (also changed on {row['node_name']})" if edit["is_conflict"] else ""
        yield f"  {edit['change']:7} {_name(edit['name'])}{conflict}"
    if shown and row["count"] > len(shown):
        yield f"  and {row['count'] - len(shown)} more"


def warning_lines(app: str, row: LeftEdits, copy: OwnCopy) -> list[str]:
    lines = [f"warning: your edits in {shown_path(row['path'])} stay behind, because {row['reason']}"]
    slot, is_file = f"{app}/{row['slot']}", copy.imprint.startswith(FILE)
    shown = [(_name(edit["name"]), edit) for edit in row["edits"][:_SHOWN_MAX] if not is_file]
    lines += () if is_file else _edit_lines(row)
    if row["cause"] == _NOT_RESTARTED:
        return [*lines, f"To apply them, run: {shell_command('gary restart {}', slot.rpartition('/')[0])}"]
    if row["cause"] not in _COPYABLE:
        return lines
    chmods = list(_chmod_commands(slot, row, copy))
    if is_file and chmods and row["count"] == 1:
        return [*lines, "To apply its new mode, run:", *chmods]
    if is_file:
        command = shell_command("gary exec {} -i -- dd of={} < {}", slot, row["target"], copy.source)
        return [*lines, f"If it is no database, and the service's version may be overwritten, run: {command}", *chmods]
    if not shown or any(edit["is_conflict"] for _, edit in shown):
        command = shell_command("gary cp {}/FILE {}:{}/FILE", copy.source, slot, row["target"].rstrip("/"))
        return [*lines, f"Never copy the files of a database. To overwrite another file, run: {command}"]
    copied = [name for name, edit in shown if edit["change"] in ("added", "changed")]
    deleted = [posixpath.join(row["target"], name) for name, edit in shown if edit["change"] == "deleted"]
    commands = _commands(slot, copy.source, row["target"], copied, deleted)
    return [*lines, "Unless they belong to a database, apply the listed edits with:", *commands, *chmods]


def _commands(slot: str, source: str, target: str, copied: Sequence[str], deleted: Sequence[str]) -> Iterator[str]:
    if deleted:  # A directory may take the place of a deleted file.
        yield f"  {shell_command('gary exec {} rm {}', slot, deleted)}"
    if copied:  # Unlike a copy of single files, this creates their directories.
        pack = shell_command("tar -c -C {} {}", source, [f"./{name}" for name in copied])
        yield f"  {pack} | {shell_command('gary cp - {}:{} --archive', slot, target)}"


def _chmod_commands(slot: str, row: LeftEdits, copy: OwnCopy) -> Iterator[str]:
    modes, paths = modes_in(copy.files or {}), dict[str, list[str]]()
    for name in (edit["name"] for edit in row["edits"][:_SHOWN_MAX] if edit["change"] == "mode"):
        paths.setdefault(modes[name], []).append(posixpath.normpath(posixpath.join(row["target"], _name(name))))
    return (f"  {shell_command('gary exec {} chmod {} {}', slot, mode, names)}" for mode, names in paths.items())


def _name(quoted: str) -> str:
    return os.fsdecode(unquote_to_bytes(quoted))
