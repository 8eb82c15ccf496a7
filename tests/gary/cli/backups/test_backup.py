"""``gary backup`` and ``gary restore`` show progress and results, explain failures, and never print a secret."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from gary.cli.backups import backup_steps
from gary.cli.backups.after_restore import missing_steps
from gary.core.commands.deployment_lookup import no_such_deployment
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Backup, Network, Restore, Service, Spec, to_json
from gary.spec.domains import domain_labels
from gary.spec.repositories import secret_file
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.cli.support import DEPLOYED, WHOLE, a_status, gary

PARTS = [{"kind": "volume", "name": "shop_data", "slots": ["db/1"], "size_bytes": 2048}]
SETTINGS = Backup("/srv/backups", secret_file("backup", value=b"RESTIC_PASSWORD=hunter2"))
SPEC = Spec("shop", (Service("db", image="db"),), backup=SETTINGS, restore=Restore("0000000a", "3fa9c2d1"))
BACKUP = {
    "name": "shop",
    "id": "3fa9c2d1",
    "started_at": 0,
    "repository": "/srv/backups",
    "size_bytes": 2048,
    "parts": PARTS,
    "left_out": [],
}
FOUND = {
    **BACKUP,
    "age_s": 7200,
    "cluster": "0a0a0a0a",
    "is_from_this_cluster": False,
    "exists": False,
    "pauses_schedule": False,
    "databases": [],
    "released": [],
    "missing_applications": [],
    "damage": "",
    "content": "",
    "spec": to_json(SPEC),
}


@pytest.fixture(autouse=True)
def _no_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_steps, "POLL_S", 0.0)


def test_a_backup_shows_its_steps_its_parts_and_what_it_lacks(agent: AgentDouble, commands: PreparedCommands) -> None:
    made = {**BACKUP, "removed_backups": 0, "warnings": []}
    made |= {"stopped": [{"slot": "db/1", "seconds": 1.5}], "left_out": ["/tmp of db: it is in memory"]}
    commands.answers = {"backup": [{"progress": "opening the repository"}, made]}
    result = gary(agent, "backup", "shop")
    assert result.stdout.splitlines() == [
        "shop: backup 3fa9c2d1 is complete, 2 KiB in /srv/backups",
        "  db/1: volume shop_data, 2 KiB",
        "  db/1 was stopped for 1.5 s",
    ]
    assert result.stderr.splitlines() == ["opening the repository", "not in the backup: /tmp of db: it is in memory"]


@pytest.mark.parametrize("end", [[], [CommandError(ErrorCode.UNAVAILABLE, "cannot back up shop")]])
def test_a_backup_without_a_result_fails(agent: AgentDouble, commands: PreparedCommands, end: list[object]) -> None:
    commands.answers = {"backup": [{"progress": "opening the repository"}, *end]}
    assert gary(agent, "backup", "shop").exit_code == 1


def test_a_dry_run_changes_nothing_and_hides_the_spec(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"read_backup": [FOUND]}
    shown = json.loads(gary(agent, "restore", "shop", "--dry-run", "--json").stdout)
    assert (shown["id"], "spec" in shown, [op for op, _ in commands.given]) == ("3fa9c2d1", False, ["read_backup"])


def test_a_failed_load_ends_the_wait_with_its_reason(agent: AgentDouble, commands: PreparedCommands) -> None:
    waiting = {"id": "0000000a", "backup": "3fa9c2d1", "waiting": ["db/1"], "needs_host": [], "set_aside": []}
    failure = {"slot": "db/1", "node_name": "n1", "reason": "the command exited with code 3", "is_retried": False}
    commands.answers = {
        "read_backup": [FOUND],
        "restore": [{**DEPLOYED, "generation": 2}],
        "status": [WHOLE, *(a_status("converging", restore={**waiting, "failures": each}) for each in ([], [failure]))],
    }
    result = gary(agent, "restore", "shop")
    assert result.exit_code == 1
    assert "db/1 on n1: the command exited with code 3" in result.stderr
    assert "Gary has given up the load" in result.stderr


@pytest.mark.parametrize(
    ("later", "message"),
    [
        ({**WHOLE, "generation": 3}, "a later change has replaced this restore"),
        (no_such_deployment("shop", was_removed=True), "no such deployment"),
    ],
)
def test_a_replaced_or_removed_restore_ends_the_wait_at_once(
    agent: AgentDouble, commands: PreparedCommands, later: object, message: str
) -> None:
    commands.answers = {"read_backup": [FOUND], "restore": [{**DEPLOYED, "generation": 2}], "status": later}
    assert message in gary(agent, "restore", "shop").stderr
    assert [operation for operation, _ in commands.given].count("status") == 1


def test_invalid_arguments_reach_no_agent(agent: AgentDouble, commands: PreparedCommands, tmp_path: Path) -> None:
    (secret := tmp_path / "backup.env").write_text("RESTIC_PASSWORD_COMMAND=hunter2")
    repository = ("shop", "--repository", "/srv/backups")
    for arguments in (("shop/db",), repository, (*repository, "--secret-file", str(secret))):
        result = gary(agent, "restore", *arguments)
        assert (result.exit_code, "hunter2" in result.stderr, commands.given) == (2, False, [])


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_restore_from_another_cluster_lists_only_what_is_missing(is_prepared: bool) -> None:
    web = Service("web", image="web", labels=tuple(sorted(domain_labels(["shop.example.com"], None).items())))
    spec = replace(
        SPEC, services=(replace(web, networks=("proxy",)),), networks=(Network("proxy", external_name="proxy"),)
    )
    found = {**FOUND, "spec": to_json(spec), "missing_applications": ["blog"]}
    nodes = [{"address": f"192.0.2.{n}:7946", "status": "alive", "only_votes": n == 2} for n in (1, 2)]
    answer = {"nodes": nodes, "has_proxy": is_prepared, "receivers": [{}] * is_prepared}
    client: Any = SimpleNamespace(call=lambda operation, **arguments: answer)
    steps = {step["kind"]: step for step in missing_steps(client, found, Path("my secret"))}
    assert steps.keys() - {"dns", "application", "grants"} == (set() if is_prepared else {"proxy", "receivers"})
    assert "point shop.example.com to 192.0.2.1. " in steps["dns"]["what"]
    assert steps["application"]["command"] == "gary restore blog --repository /srv/backups --secret-file 'my secret'"
    assert missing_steps(client, {**found, "is_from_this_cluster": True}, None) == []
