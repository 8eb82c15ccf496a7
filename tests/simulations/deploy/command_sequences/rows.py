"""Checks the data that the running databases have mounted."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator

from simulations.host import Host
from tests.simulations.deploy.command_sequences.cluster import CommandedCluster, Container


class Rows:
    """Inserts numbered rows into every running ``db``. Only a restore may take rows away, and only once.

    ``may_split``: a command of this round has allowed a second copy of a volume, of which one is then set aside.
    """

    def __init__(self, cluster: CommandedCluster) -> None:
        self.backed_up = ""
        self.may_split = False
        self._cluster = cluster
        self._numbers = itertools.count(1)
        self._on_disk: dict[tuple[Host, str | None], set[int]] = defaultdict(set)
        self._kept: dict[str | None, set[int]] = defaultdict(set)
        self._new: dict[str | None, set[int]] = defaultdict(set)
        self._restores = 0
        self._after_backup = 0

    def insert(self) -> None:
        for db in self._databases():
            rows, row = self._cluster.rows(db), next(self._numbers)
            if missing := self._on_disk[db.host, db.volume] - rows:
                self._restores -= 1
                assert self._restores >= 0, f"{db.volume} on {db.host.name} has lost the rows {sorted(missing)}"
            self._cluster.insert(db, row)
            self._on_disk[db.host, db.volume] = {*rows, row}
            self._new[db.volume].add(row)

    def expect_restore(self) -> None:
        self._restores, self.may_split = self._restores + 1, True
        self._kept[self.backed_up] = set()

    def restored(self) -> dict[str, object]:
        """Return the setting ``restored``, if it can be seen: a row from after the backup is gone."""
        db = next((db for db in self._databases() if db.volume == self.backed_up), None)
        return {"restored": self._after_backup not in self._cluster.rows(db)} if db and self._after_backup else {}

    def losses(self) -> Iterator[str]:
        for db in self._databases():
            expected = self._kept[db.volume] | (set() if self.may_split else self._new[db.volume])
            if missing := expected - self._cluster.rows(db):
                yield f"db runs on {db.volume} of {db.host.name}, without the rows {sorted(missing)}"

    def end_round(self) -> bool:
        """Return whether ``restored`` is False from now on."""
        for volume, rows in self._new.items():
            self._kept[volume] |= set() if self.may_split else rows
        self._new.clear()
        self.may_split = False
        for db in self._databases():
            self._kept[db.volume] = self._cluster.rows(db)
            if db.volume == self.backed_up:
                self._after_backup = max(self._kept[db.volume])
                return True
        return False

    def _databases(self) -> list[Container]:
        return [each for each in self._cluster.containers() if each.service == "db"]
