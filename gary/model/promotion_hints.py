"""The words and the command with which every message suggests ``gary promote``."""

from __future__ import annotations

from typing import NamedTuple

from gary.text.shell_commands import shell_command


class PromotionHint(NamedTuple):
    """``precaution``: what the operator must do before ``command``. It is empty if Gary rules out a second writer."""

    precaution: str
    command: str

    @property
    def advice(self) -> str:
        """The words before the command."""
        return f"to start from the newest copy, {self.precaution + ', then ' if self.precaution else ''}run:"

    def __str__(self) -> str:
        return f"{self.advice} {self.command}"


def promotion_hint(name: str, *, needs_force: bool, host: str = "") -> PromotionHint:
    """Suggest promoting the replica ``name``. ``host``: the only one that could still be writing, if that is known."""
    precaution = f"first make sure that {host or 'each unreachable host'} is switched off" if needs_force else ""
    return PromotionHint(precaution, shell_command("gary promote {} {}", name, {"--force": needs_force}))
