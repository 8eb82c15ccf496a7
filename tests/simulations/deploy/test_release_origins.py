"""What ``gary history`` says about a release: its author, its commit, its message and its configuration."""

from __future__ import annotations

import json
import subprocess

import pytest

from gary.cli.deploy.release_origin import checkout
from gary.model.errors import CommandError
from gary.spec import Healthcheck, Hook, to_json
from simulations.content.placeholders import FORMS
from tests.simulations.access.test_roles import KEY, Scene
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import app, asked, cluster_of, planted, settled

pytestmark = pytest.mark.long


def git(directory, *words):
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words]
    return subprocess.run(command, cwd=directory, check=True, capture_output=True, text=True).stdout.strip()


def test_a_deploy_records_its_user_message_and_commit_and_a_rollback_that_of_its_target(tmp_path, monkeypatch):
    monkeypatch.setenv("LOGNAME", "ops")
    cluster, file = cluster_of(1, 1), tmp_path / "compose.yaml"

    def gary(*words):
        code, output = run_gary(cluster, cluster.hosts[0], *words)
        assert code == 0
        return output

    file.write_text("{name: shop, services: {web: {image: 'web:1'}}}")
    git(tmp_path, "init")
    assert checkout(tmp_path) == {}
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "first")
    gary("deploy", str(file), "-m", "Open the shop")
    gary("scale", "shop", "web=2")
    file.write_text("{name: shop, services: {web: {image: 'web:2'}}}")
    gary("deploy", str(file))
    gary("rollback", "shop", "2", "-m", "Too slow")

    rows, commit = json.loads(gary("history", "shop", "--json"))["generations"], git(tmp_path, "rev-parse", "HEAD")
    assert [(row["message"], row["commit"], row["has_changes"]) for row in rows] == [
        ("Too slow", commit, False),
        (None, commit, True),
        (None, None, False),
        ("Open the shop", commit, False),
    ]
    assert rows[0]["user"].startswith("ops@")
    assert f"commit {commit[:10]}" in gary("history", "shop")
    assert json.loads(gary("history", "shop", "--config", "3"))["services"]["web"]["image"] == "web:2"
    assert "is not kept" in str(cluster.command(cluster.hosts[0], "config", {"app": "shop", "generation": 9}).error)


def test_no_secret_is_in_a_configuration():
    cluster = settled(cluster_of(1, 1), spec := planted(app(1, environment=(("LEVEL", "debug"),))))
    shown = json.dumps(cluster.answer(cluster.hosts[0], "config", {"app": "shop", "generation": 1}))
    assert all(text in shown for text in ("debug", *(file.target for file in spec.services[0].files)))
    assert not [form for form in (*FORMS, b"sha256:", b"payload", b"origin") if form in shown.encode()]


def test_only_a_key_that_may_deploy_sees_variables_wherever_they_are_used():
    value = "a-password"
    scene = Scene(
        environment=(("image", value),),
        command=("serve", value),
        labels=(("name", value),),
        healthcheck=Healthcheck(("CMD", value)),
        post_start=(Hook((value,), environment=(("key", value),)),),
    )
    for role, count in (("view", 0), ("deploy", 6)):
        scene.grant(role)
        shown = scene.run("config", app="shop", generation=1)
        assert (json.dumps(shown).count(value), shown["config"]["services"]["web"]["image"]) == (count, "img")


@pytest.mark.parametrize(("operation", "scope"), [("grant_role", {"app": "shop"}), ("grant_cluster", {})])
def test_a_key_has_the_name_that_an_admin_gave_it_also_after_a_new_grant(operation, scope):
    scene = Scene()
    cluster, credential = scene.cluster, scene.cluster.operator(scene.first, KEY).credential(scope.get("app", ""))
    cluster.answer(scene.first, operation, {**scope, "operator": credential, "role": "view", "name": "ci"})
    scene.grant("deploy", scope.get("app", ""))
    scene.run("deploy", spec=to_json(scene.changed(replicas=1)), user="someone else")
    assert cluster.answer(scene.second, "history", {"app": "shop"})["generations"][0]["key_name"] == "ci"
    assert f"{KEY.public.hex()} (ci) on" in str(list(asked(cluster, scene.second, "events", {"app": "shop"})))
    assert "\nci" in "\n".join(run_gary(cluster, scene.first, "grant", "--list")[1].split())
    with pytest.raises(CommandError, match="printable"):
        scene.run("deploy", spec=to_json(scene.spec), message="two\nlines")
