"""``gary cp`` from a snapshot or a backup needs access to the data, and holds it only while the command lasts."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.commands.containers import saved_files
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from tests.simulations.backups.test_backups import DUMPING, shop
from tests.simulations.backups.test_replicated_backups import REPLICATED, ReplicatedSite
from tests.simulations.replicated import snapshots
from tests.simulations.support import settled

pytestmark = pytest.mark.long

KEY = KeyPair(b"k" * 32)


class Copies(ReplicatedSite):
    def __init__(self, service: Any = REPLICATED, hosts: int = 1) -> None:
        super().__init__(shop(service), hosts=hosts)
        self.home, self.offers = self.host("db/1"), self.cluster.transfer_service.backups.offers
        self.cluster.run(12.0)

    def listed(self) -> list[str]:
        rows = self.cluster.answer(self.home, "snapshots", {"app": "shop", "slot": "db"})["snapshots"]
        return [row["id"] for row in rows]

    def grant(self, role: str) -> None:
        credential = self.cluster.operator(self.home, KEY).credential("shop")
        self.cluster.answer(self.home, "grant_role", {"app": "shop", "operator": credential, "role": role})

    def offer(self, operation: ops.Operation, **arguments: Any) -> Any:
        """Send a signed command, leave it running, and return the paths that it offers."""
        client = self.cluster.operator(self.home, KEY, wait_s=3.0, key_socket=True)
        with pytest.raises(TimeoutError):
            list(client.command(operation, {"app": "shop", "slot": "db", **arguments}))
        (paths,) = self.offers.values()
        return paths


@pytest.mark.parametrize("end", ["ctrl-c", "lost access", "time limit"])
def test_a_snapshot_stays_until_the_command_ends(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_files, "DURATION_S_MAX", 30.0 if end == "time limit" else 3600.0)
    it = Copies()
    it.grant("deploy")
    id = it.listed()[0]
    if end == "lost access":
        assert it.offer(ops.SNAPSHOT_FILES, id=id) == ("/data",)
    else:
        number = it.cluster.post(it.home, "snapshot_files", {"app": "shop", "slot": "db", "id": id})
    it.cluster.run(25.0)
    assert (it.listed()[-1], len(snapshots(it.home)), len(it.offers)) == (id, 3, 1)
    if end == "ctrl-c":
        it.cluster.act(it.home, lambda agent, now: agent.cancel(number, now))
    elif end == "lost access":
        it.grant("view")
    it.cluster.run(7.0)
    assert (id in it.listed(), it.offers) == (False, {})


def test_a_backup_needs_an_admin_and_offers_a_dump_instead_of_its_directory() -> None:
    it = Copies(DUMPING)
    it.backup()
    it.grant("deploy")
    with pytest.raises(CommandError, match="with the role admin"):
        it.offer(ops.BACKUP_FILES)
    it.grant("admin")
    assert it.offer(ops.BACKUP_FILES) == ("/backup.dump",)
    assert [event for event in it.home.agent.events if event.kind == "cp" and KEY.public.hex() in event.message]
    for wrong in ({"slot": "web"}, {"id": "00000000"}):
        with pytest.raises(CommandError) as raised:
            it.offer(ops.BACKUP_FILES, **wrong)
        assert raised.value.code is ErrorCode.NOT_FOUND


def test_the_host_of_a_directory_repository_serves_until_the_relaying_agent_is_lost() -> None:
    it = Copies(hosts=2)
    spec = shop(REPLICATED)
    settled(it.cluster, replace(spec, backup=replace(spec.backup, repository="/srv/backups")))
    it.backup()
    (relay,) = (host for host in it.cluster.hosts if host is not it.home)
    replies = relay.replies[it.cluster.post(relay, "backup_files", {"app": "shop", "slot": "db"})]
    it.cluster.run(5.0)
    assert (replies[-1].item["node_name"], replies[-1].item["paths"], len(it.offers)) == (it.home.name, ["/data"], 1)
    it.cluster.restart(relay)
    it.until(lambda: not it.offers, 30.0)
