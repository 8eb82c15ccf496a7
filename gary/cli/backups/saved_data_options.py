"""The options ``--snapshot ID`` and ``--backup [ID]``, with which a command reads earlier data."""

import re
from typing import Any

from typer.core import TyperCommand

from gary.cli.exit_codes import BadInput
from gary.cli.suggestions import UsageError
from gary.protocol import operations as ops


class OptionalBackupId(TyperCommand):
    """Lets ``--backup`` stand without its ID. Typer has no options with an optional value."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        words, near_id = list(args), ""
        for place, (word, following) in enumerate(zip(args, [*args[1:], ""], strict=False)):
            if word == "--backup" and not re.fullmatch(f"[0-9a-f]{{8}}|{ops.NEWEST_BACKUP}", following):
                words[place] = f"--backup={ops.NEWEST_BACKUP}"
                near_id = following if re.fullmatch("[0-9a-f]*[0-9][0-9a-f]*", following) else ""
        try:
            return super().parse_args(ctx, words)
        except UsageError as error:
            if near_id:
                error.message = f"invalid --backup {near_id!r}: expected the 8 characters of an ID from 'gary backups'"
            raise


def check_choice(snapshot: str | None, backup: str | None) -> None:
    """Raise ``BadInput`` if an option is empty, as an unset shell variable would make it, or if both are given."""
    if backup == "":
        raise BadInput("invalid --backup: expected an ID from 'gary backups', or no value for the newest")
    if snapshot == "":
        raise BadInput("invalid --snapshot: expected an ID from 'gary snapshots'")
    if snapshot and backup:
        raise BadInput("cannot combine --snapshot with --backup", hint="give only one of them")
