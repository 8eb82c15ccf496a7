"""Refuse a deploy whose edits of a writable relative bind mount would not reach its hosts, and check that they did."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

from gary.cli.connection.client import Client
from gary.cli.exit_codes import NotConverged, Refused
from gary.core.client.code_edits import WRITTEN, staying_behind
from gary.protocol import operations as ops
from gary.spec.files import shown_path
from gary.spec.host_data import code_paths
from gary.text.shell_commands import shell_command
from gary.uploads.content_hashes import identity_of

if TYPE_CHECKING:
    from gary.cli.uploads.deploy_bundle import DeployBundle
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.uploads import LeftEdits

_SHOWN_MAX: Final = 10
_NOT_RESTARTED: Final = "not_restarted"


@dataclass(frozen=True, slots=True)
class EditCheck:
    agent: Client
    bundle: DeployBundle
    _identities: dict[str, str] = field(init=False, default_factory=dict)
    """The identity of each of the user's copies before the deploy."""

    def __post_init__(self) -> None:
        self._identities.update((path, self._identity_of(path)) for path in self.bundle.copies)

    def check_planned(self) -> list[LeftEdits]:
        """Return the edits that stay behind because the file calls their paths data. Raises ``Refused`` for others."""
        spec = self.bundle.spec
        lacked = (row for row in self._ask(self.bundle.edited) if row["cause"] != _NOT_RESTARTED)
        rows = list(staying_behind(lacked, code_paths(spec.services)))
        if lines := [line for row in rows if not self._is_data(row["path"]) for line in self._refusal(row)]:
            raise Refused(f"cannot deploy {spec.name}: your edits would not arrive; nothing was changed", *lines)
        return rows

    def check_arrived(self, answer: DeployReply) -> None:
        """Raise ``NotConverged`` if a service has written to a path since the plan, and kept an edit out."""
        paths = {*answer.get("kept_mounts", ()), *answer.get("updated_mounts", ())}
        # A copy that the deploy has moved into replicated storage was the service's own, so it had no edits.
        unmoved = [path for path, was in self._identities.items() if path in paths and self._identity_of(path) == was]
        rows = list(self._ask(path for path in unmoved if not self._is_data(path)))
        slots = self.agent.call(ops.STATUS, app=answer["name"])["slots"] if rows else ()
        running = {each["slot"] for each in slots if each["node"]}  # Any other gets its edits when it starts.
        if lines := [line for row in rows if row["slot"] in running for line in self._failure(row)]:
            raise NotConverged(f"{answer['name']} was deployed, but your edits have not arrived", *lines)

    def _ask(self, paths: Iterable[str]) -> Iterator[LeftEdits]:
        for path in (path for path in paths if path in self.bundle.copies):
            copy = self.bundle.copies[path]
            own = {"imprint": copy.imprint, "files": copy.files, "identity": self._identity_of(path) or None}
            own["modes"] = copy.modes or None
            yield from self.agent.call(ops.LEFT_EDITS, app=self.bundle.spec.name, path=path, **own)["hosts"]

    def _identity_of(self, path: str) -> str:
        return identity_of(Path(self.bundle.copies[path].source))

    def _is_data(self, path: str) -> bool:
        services = self.bundle.spec.services
        return any(
            mount.beside == path and mount.target in each.include_data for each in services for mount in each.mounts
        )

    def _is_code(self, row: LeftEdits) -> bool:
        return row["cause"] == WRITTEN and row["path"] in code_paths(self.bundle.spec.services)

    def _refusal(self, row: LeftEdits) -> Iterator[str]:
        path, service = shown_path(row["path"]), row["slot"].partition("/")[0]
        yield from _edit_lines(f"{path}:", row)
        if self._is_code(row):
            source, slot = self.bundle.copies[row["path"]].source, f"{self.bundle.spec.name}/{row['slot']}"
            command = shell_command("gary cp {}/FILE {}:{}/FILE", source, slot, row["target"].rstrip("/"))
            if row["edits"][0]["name"] == ".":
                command = shell_command("gary exec {} -i -- dd of={} < {}", slot, row["target"], source)
            yield "If such a file is data, such as a database or a log, let the service keep it in a volume."
            yield f"Otherwise make both copies equal. To overwrite the service's, run: {command}"
            return
        yield f"Say what {path} is, in the x-gary of {service}:"
        if row["cause"] == WRITTEN:
            yield f"  code: [{path}]          your edits arrive, and the service's other files stay"
        yield f"  include_data: [{path}]  it is the service's data, and your edits stay behind"
        yield "If the service need not write there, add ':ro' to the mount instead."

    def _failure(self, row: LeftEdits) -> Iterator[str]:
        yield from _edit_lines(f"{shown_path(row['path'])}:", row)
        if row["cause"] == _NOT_RESTARTED or (self._is_code(row) and not any(e["is_conflict"] for e in row["edits"])):
            service = f"{self.bundle.spec.name}/{row['slot'].partition('/')[0]}"
            yield f"To apply them, run: {shell_command('gary restart {}', service)}"
        else:
            yield "To see your choices, deploy again."


def rollback_warnings(rows: Iterable[LeftEdits]) -> Iterator[str]:
    """A rollback is not refused, because its other changes may be urgent."""
    for row in rows:
        yield from _edit_lines(
            f"warning: the rollback's changes to {shown_path(row['path'])} stay behind, because", row
        )


def _edit_lines(subject: str, row: LeftEdits) -> Iterator[str]:
    yield f"{subject} {row['reason']}"
    shown = row["edits"][:_SHOWN_MAX] if any(edit["name"] != "." for edit in row["edits"]) else []
    for edit in shown:
        conflict = f" (also changed on {row['node_name']})" if edit["is_conflict"] else ""
        yield f"  {edit['change']:7} {os.fsdecode(unquote_to_bytes(edit['name']))}{conflict}"
    if shown and row["count"] > len(shown):
        yield f"  and {row['count'] - len(shown)} more"
