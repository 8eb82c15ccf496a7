"""Tests that containers get the files that they mount, and that the mount checkers can fail."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from gary.core.images.io_requests import KeepFiles
from gary.core.io.effects import Reply, StartContainer
from gary.core.io.io_requests import RequestIo
from gary.spec import to_json
from simulations.checkers.mounts import SecretValues
from simulations.content.files import IN_MEMORY, ON_DISK, Files
from simulations.content.placeholders import external, small
from simulations.host import Host
from simulations.run import Run
from simulations.scenarios.library import Source, find

SMALL = 'hosts = [{ count = 1 }]\ndeployments = [{ replicas = 1, files = true, volume = "./data" }]\n'


def running() -> tuple[Run, Host]:
    run = Run(Source("small.toml", SMALL).read(), until_s=10.0)
    assert run.run_to_completion().findings == []
    assert run.cluster.running() == {"web/1": ["n0"]}
    return run, run.cluster.hosts[0]


def violations(run: Run) -> list[str]:
    return [finding.said for finding in run.checkers.findings]


@pytest.mark.long
def test_each_container_gets_the_right_secrets_while_values_change_and_hosts_reboot() -> None:
    run = Run(find("changing-secrets").read())
    assert run.run_to_completion().findings == []
    changed = {command.app for command in run.orders.given[3:] if command.is_acknowledged}
    assert changed > {"secret.token"}


def test_a_reboot_clears_the_secrets_and_an_agent_restart_does_not() -> None:
    run, host = running()
    before = dict(host.files.laid)
    run.cluster.restart(host)
    run.cluster.run(5.0)
    assert host.files.laid == before
    run.cluster.kill(host)
    assert sorted(path.rpartition("/")[2] for path in host.files.laid) == ["settings", "site"]
    run.cluster.start(host)
    assert run.cluster.run_until(lambda: bool(run.cluster.running()), 30.0)
    assert (host.files.laid, violations(run)) == (before, [])


def replace_with_old_version(files: Files) -> None:
    files.laid = {path: file._replace(digest=small("former").digest) for path, file in files.laid.items()}


@pytest.mark.long
@pytest.mark.parametrize(
    ("spoil", "what"),
    [
        (lambda files: files.lose(IN_MEMORY), "without /run/secrets/password"),
        (lambda files: files.lose(ON_DISK), "without /site"),
        (lambda files: files.own.clear(), "without /data"),
        (replace_with_old_version, "with the wrong version of /run/secrets/token"),
    ],
)
def test_a_start_with_wrong_mounts_is_detected(spoil: Callable[[Files], None], what: str) -> None:
    run, host = running()
    run.cluster.driver.watch(StartContainer, lambda host, effect: spoil(host.files))
    run.cluster.kill(host)
    run.cluster.start(host)
    assert run.cluster.run_until(lambda: bool(run.cluster.running()), 30.0)
    assert f"n0 started web/1 {what}" in violations(run)


@pytest.mark.long
@pytest.mark.parametrize("lists_containers", [True, False])
def test_a_cleanup_that_removes_the_files_of_a_running_container_is_detected(lists_containers, monkeypatch) -> None:
    run, host = running()
    if not lists_containers:
        monkeypatch.setattr("simulations.content.files.retained_fingerprints", lambda *arguments: frozenset())
    run.cluster.act(host, lambda agent, now: [RequestIo(0, KeepFiles({}))])
    run.cluster.run(1.0)
    assert ("n0 removed the file mounted at /site while web/1 was running" in violations(run)) is not lists_containers


@pytest.mark.long
def test_a_secret_in_an_api_reply_is_detected_even_on_a_member() -> None:
    run, host = running()
    run.cluster.act(host, lambda agent, now: [Reply(0, to_json(external("token")))])
    assert violations(run) == ["an API reply of n0 reveals the value of a secret, config or file"]


@pytest.mark.long
def test_a_changed_secret_that_is_not_propagated_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    run, host = running()
    monkeypatch.setattr(
        "gary.core.deployments.generations.automatic_deploys.AutomaticDeploys.propagate_secrets",
        lambda *arguments: None,
    )
    run.cluster.deploy(host, external("token", "next"))
    run.cluster.run(5.0)
    assert list(SecretValues().judge(run.cluster)) == [
        "app does not have the current value of the external secret token"
    ]
