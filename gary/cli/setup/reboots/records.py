"""Each host stores how far its reboot is, so that a repeated command continues, also on another machine."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field

from gary.cli.setup.session import Host
from gary.model.errors import CommandError, ErrorCode


@dataclass(frozen=True, slots=True)
class Record:
    """A host has one from its drain until the end of the round, or for at most a day.

    ``was_drained``: an operator had drained it, so it stays drained. ``returning``: the groups that move back to it.
    ``old_boot``: the kernel's ID of the boot that was told to end, or empty before that.
    """

    was_drained: bool
    returning: list[str] = field(default_factory=list)
    old_boot: str = ""
    is_done: bool = False


def read_record(host: Host) -> Record | None:
    text = host.shell.run("read_the_reboot_record")
    try:
        return Record(**json.loads(text)) if text.strip() else None
    except (ValueError, TypeError) as error:
        message = f"cannot read /var/lib/gary-reboot on {host.name}: {error}"
        raise CommandError(ErrorCode.REFUSED, message, "delete it; that host then reboots again") from error


def write_record(host: Host, record: Record | None) -> None:
    host.shell.run("write_the_reboot_record", "" if record is None else json.dumps(asdict(record)))


def boot_of(host: Host) -> str:
    return host.shell.run("read_the_boot_id").strip()
