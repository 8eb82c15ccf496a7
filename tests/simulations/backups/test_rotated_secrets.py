"""A restore after the change of an external secret refuses until the user chooses a value. The real CLI runs it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from gary.cli.backups import backup_steps
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import BackupMethod, File, FileKind, Service, Spec, external, to_json
from tests.gary.agent_double import AgentDouble
from tests.simulations.backups.test_backups import DB, DUMPING, WEB, Site, shop
from tests.simulations.replicated import OFTEN
from tests.simulations.replication.test_replication_commands import Console

pytestmark = pytest.mark.long

FILES = tuple(File(FileKind.SECRET, name, f"/run/secrets/{name}", external=name) for name in ("key", "password"))
REPORTS = Spec("reports", (replace(WEB, depends_on=(), files=FILES[1:]),))


class Rotation(Console):
    def begin_with(self, db: Service) -> None:
        """Deploy two applications that use the password, and back up the one with the database."""
        self.site = Site(None, has_private_networks=True)
        self.cluster, self.at = self.site.cluster, self.site.cluster.hosts[0]
        secrets = (external.secret(file.name, b"old") for file in FILES)
        self.deploy(*secrets, shop(replace(db, files=FILES), replace(WEB, files=FILES)), REPORTS)
        self.run("backup shop")

    def deploy(self, *specs: Spec) -> None:
        for spec in specs:
            list(self.cluster.operator(self.at).command(ops.DEPLOY, {"spec": to_json(spec)}))
        self.cluster.run(20.0)

    def values(self, app: str, secret: str = "password") -> set[bytes | None]:
        states = (each.state for host in self.cluster.live() for each in host.agent.deployments.values())
        services = (service for state in states if state.name == app for service in state.services.values())
        return {file.payload.data for each in services for file in each.files if file.name == secret}

    async def call(self, op, args):
        self.cluster.run(1.0 if op == "status" else 0.0)
        return await super().call(op, args)


@pytest.fixture
def it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rotation]:
    monkeypatch.setattr(backup_steps, "POLL_S", 0.0)
    console = Rotation()
    with AgentDouble(tmp_path / "agent.sock", console) as console.agent:
        yield console


def test_each_changed_secret_needs_a_choice_and_the_backups_value_reaches_all_its_users(it: Rotation) -> None:
    it.begin_with(DB)
    assert it.json("restore shop --dry-run")["changed_secrets"] == []
    it.deploy(external.secret("password", b"new"), external.secret("key", b"new"))
    started = it.cluster.started()
    refusal = " ".join(it.run("restore shop --yes --use-secret key=present", 5).split())
    assert "the secret password has changed since the backup, and is also used by reports" in refusal
    with pytest.raises(CommandError, match="the secret key has changed"):
        it.site.restore()
    it.run("restore shop --yes --use-secret pasword=backup", 2)
    assert it.json("restore shop --dry-run")["changed_secrets"] == [
        {"name": "key", "used_by": [], "use": None},
        {"name": "password", "used_by": ["reports"], "use": None},
    ]
    assert (it.cluster.started(), it.values("shop")) == (started, {b"new"})

    it.site.starts.clear()
    it.run("restore shop --yes --use-secret key=present --use-secret password=backup")
    it.cluster.run(20.0)
    assert (it.values("shop"), it.values("reports"), it.values("shop", "key")) == ({b"old"}, {b"old"}, {b"new"})
    assert [slot for slot, _ in it.site.starts].count("db/1") == 1
    it.deploy(shop(replace(DB, files=FILES)))
    assert it.values("shop") == {b"old"}


def test_the_plan_of_a_restore_shows_the_definitions_that_go_back(it: Rotation) -> None:
    it.begin_with(DB)
    assert "definitions" not in it.run("restore shop --dry-run")
    it.deploy(shop(replace(DB, files=FILES), replace(WEB, files=FILES, image="next"), replace(WEB, name="new")))
    started, plan = it.cluster.started(), it.run("restore shop --dry-run")
    assert plan.endswith("definitions:\n  - new: web, 1 replica\n  ~ web: image next -> web\n")
    it.cluster.run(10.0)
    assert it.cluster.started() == started


def test_a_failed_restore_changes_no_other_application(it: Rotation) -> None:
    it.begin_with(replace(DUMPING, backup=BackupMethod(dump=("dump",), load=("false",))))
    it.deploy(external.secret("password", b"new"))
    assert "| gary secret set password" in it.run("restore shop --yes --use-secret password=backup", 1)
    it.cluster.run(20.0)
    assert (it.values("shop"), it.values("reports")) == ({b"old"}, {b"new"})


def test_a_drill_and_a_duplicate_run_with_the_old_value_and_say_so(it: Rotation) -> None:
    it.begin_with(DB)
    assert "secret" not in str(it.json("drill shop --backup")["not_checked"])
    it.deploy(external.secret("password", b"new"))
    assert "the present value of the secret password" in str(it.json("drill shop --backup")["not_checked"])
    assert "the secret password has changed since the backup; copy gets" in it.run("restore shop --name copy")
    assert (it.values("copy"), it.values("shop"), it.values("reports")) == ({b"old"}, {b"new"}, {b"new"})


STAGING = """
services:
  db: {image: db, volumes: [data:/data], secrets: [key, password]}
volumes: {data: {}}
secrets:
  key: {external: true}
  password: {SOURCE}
"""


def test_the_first_deploy_to_a_duplicate_needs_a_choice_only_for_another_value(it: Rotation, tmp_path: Path) -> None:
    def deploy(source: str, options: str = "", code: int = 0) -> str:
        (tmp_path / "staging.yaml").write_text(STAGING.replace("SOURCE", source))
        return " ".join(it.run(f"deploy {tmp_path}/staging.yaml --name copy {options}", code).split())

    it.begin_with(DB)
    it.run("restore shop --name copy")
    assert "~password" not in deploy("external: true", "--dry-run")
    it.deploy(external.secret("password", b"new"), external.secret("own", b"old"))
    refusal = deploy("external: true", code=5)
    assert "the secret password differs" in refusal
    assert "gary exec copy/db -- cat /run/secrets/password" in refusal
    assert "--use-secret password=present" in refusal
    deploy("external: true", "--use-secret key=present", 5)
    deploy("external: true", "--use-secret password=backup", 2)
    assert it.values("copy") == {b"old"}

    assert "differs" not in deploy("external: true, name: own", "--dry-run")
    for value in ("old", "new"):
        (tmp_path / "password").write_text(value)
        assert ("the secret password differs" in deploy("file: ./password", "--dry-run")) == (value == "new")

    plan = deploy("external: true", "--use-secret password=present --detach")
    assert ("~password" in plan, "~key" in plan) == (True, False)
    it.cluster.run(20.0)
    assert it.values("copy") == {b"new"}
    assert "differs" not in deploy("external: true", "--detach")


def test_a_deploy_to_a_kept_drill_needs_that_choice_too(it: Rotation) -> None:
    it.begin_with(DB)
    it.run("drill shop --backup --keep")
    it.deploy(external.secret("password", b"new"))
    with pytest.raises(CommandError, match="the secret password differs"):
        it.deploy(Spec("shop-drill", (replace(DB, files=FILES),)))


def test_a_snapshot_from_before_the_change_needs_a_choice_too(it: Rotation) -> None:
    it.begin_with(replace(DB, replicate=OFTEN))
    restore = f"restore shop/db --snapshot {it.json('snapshots shop/db')['snapshots'][-1]['id']} --dry-run"
    it.run(restore)
    it.deploy(external.secret("password", b"new"))
    assert "the secret password has changed since that snapshot" in it.run(restore, 5)
    it.run(f"{restore} --use-secret password=present")
    it.deploy(external.secret("password", b"old"))
    it.run(restore)


def test_a_snapshot_has_the_secret_with_which_its_data_ran_although_it_was_taken_after_the_change(it: Rotation) -> None:
    it.begin_with(replace(DB, replicate=OFTEN))
    it.deploy(external.secret("password", b"new"))
    (before,) = (each for each in it.json("snapshots shop/db")["snapshots"] if each["before_update_of"])
    restore = f"restore shop/db --snapshot {before['id']} --dry-run"
    assert "the secret password has changed since that snapshot" in it.run(restore, 5)
    it.deploy(external.secret("password", b"old"))
    it.run(restore)
