"""After a merge, rollbacks and the history are what they would be if the commands had run one after another."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Mount, MountType, Port, Service, Spec, Update, to_json
from tests.simulations.backups.test_backups import DB, on
from tests.simulations.deploy.test_outdated_nodes import converge, running, state_on
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, settled

pytestmark = pytest.mark.long

ROLLING_BACK = Update(failure_action=FailureAction.ROLLBACK)


def shop(web: object = 1, api: object = 1, volume: str = "", **fields) -> Spec:
    db = [replace(on(DB, "n0"), image="db", mounts=(Mount(MountType.VOLUME, volume, "/data"),))] if volume else []
    return Spec("shop", (Service("api", f"api:{api}"), *db, Service("web", f"web:{web}", **fields)))


class Sides:
    """The host ``one`` is with the majority, and ``other`` is cut off. The version ``bad`` crashes."""

    def __init__(self, spec: Spec, **options: bool) -> None:
        self.cluster = settled(cluster_of(3, 1, **options), spec)
        self.one, _, self.other = self.cluster.hosts
        self.cluster.cut(self.other)
        self.cluster.run(20.0)
        for host in self.cluster.hosts:
            host.engine.behave("web:bad", Behaviour(ends_after_s=2.0))

    def deploy(self, host, spec, *services, wait_s=15.0, **flags):
        self.cluster.answer(host, "deploy", {"spec": to_json(spec), "services": list(services), **flags})
        self.cluster.run(wait_s)

    def ask(self, operation, host=None, **arguments):
        return self.cluster.answer(host or self.one, operation, {"app": "shop", **arguments})

    def merged(self) -> set[str]:
        self.cluster.heal()
        converge(self.cluster)
        return set(running(self.cluster))

    def rolled_back(self, *arguments) -> tuple[set[str], str]:
        errors = io.StringIO()
        code, output = run_gary(self.cluster, self.one, "rollback", "shop", *arguments, errors=errors)
        assert code == 0, errors.getvalue()
        return set(running(self.cluster)), errors.getvalue() + output

    def compact(self) -> None:
        (deployment,) = self.one.agent.deployments.values()
        self.cluster.act(self.one, lambda agent, now: deployment.epochs.begin_next() or agent.here.take_effects())
        self.cluster.run(5.0)

    def outcomes(self) -> list[str]:
        return [row["outcome"] for row in reversed(self.ask("history")["generations"])]

    def overridden(self) -> list[dict]:
        return [each for each in self.ask("status")["other_problems"] if each["code"] == "command_overridden"]


def after_deploys_of(*api_versions: int) -> Sides:
    it = Sides(shop())
    it.deploy(it.one, shop(web=2), "web")
    for version in api_versions:
        it.deploy(it.other, shop(api=version), "api")
    assert it.merged() == {"web:2", f"api:{api_versions[-1]}"}
    return it


@pytest.mark.parametrize("versions", [(2, 3), (2, 3, 4, 5, 6)])
def test_a_rollback_undoes_only_the_last_release_also_after_a_compaction(versions):
    it = after_deploys_of(*versions)
    assert set(it.outcomes()) == {"succeeded"}
    it.compact()
    images, output = it.rolled_back()
    assert images == {"web:2", f"api:{versions[-2]}"}
    assert f"rolling back to generation {len(versions) + 1}, merged with the concurrent generation 2" in output


def test_a_rollback_to_a_number_deploys_exactly_that_generation_and_shows_all_that_changes():
    images, output = after_deploys_of(2, 3).rolled_back("3")
    assert (images, "web:2 -> web:1" in output, "merged" in output) == ({"web:1", "api:2"}, True, False)


def test_a_rollback_keeps_the_new_volume_of_the_other_side():
    it = Sides(shop(volume="old"))
    it.deploy(it.one, shop(volume="new"), "db", new_data=True)
    for version in (2, 3):
        it.deploy(it.other, shop(version, volume="old"), "web")
    it.merged()
    assert set(it.outcomes()) == {"succeeded"}
    assert it.rolled_back()[0] == {"api:1", "db", "web:2"}
    assert state_on(it.one).services["db"].mounts[0].source == "new"


def test_a_rollback_passes_over_a_release_that_would_have_the_failed_update_of_the_other_side():
    it = Sides(shop())
    it.deploy(it.one, shop("bad"), "web")
    for version in (2, 3):
        it.deploy(it.other, shop(api=version), "api")
    it.merged()
    assert it.outcomes()[:4] == ["succeeded", "failed", "succeeded", "succeeded"]
    assert it.rolled_back()[0] == {"api:1", "web:1"}


@pytest.mark.parametrize("later", ["api", "web"])
def test_an_automatic_rollback_returns_to_the_merged_version(later):
    """The cut-off host starts web 1 under a later generation: for a restart, or after a failed update."""
    it = Sides(shop())
    it.deploy(it.one, shop(2), "web")
    it.deploy(it.other, shop("bad", 2, update=ROLLING_BACK), later)
    if later == "api":
        it.ask("restart", it.other, service="web", recreate=True)
        it.cluster.run(15.0)
    assert "web:2" in (before := it.merged())
    it.deploy(it.one, shop("bad", update=ROLLING_BACK), "web", wait_s=30.0)
    assert set(running(it.cluster)) == before


def test_two_deploys_that_are_merged_while_they_run_succeed_with_their_merge():
    it = Sides(shop())
    it.merged()
    for host, name in ((it.one, "web"), (it.other, "api")):
        it.cluster.post(host, "deploy", {"spec": to_json(shop(2, 2)), "services": [name]})
    assert it.merged() == {"web:2", "api:2"}
    assert it.outcomes()[:3] == ["succeeded"] * 3
    assert "unknown" not in it.outcomes()
    assert it.rolled_back()[0] in ({"web:2", "api:1"}, {"web:1", "api:2"})


@pytest.mark.parametrize("fails_after_merge", [False, True])
@pytest.mark.parametrize("fails_on", ["one", "other"])
def test_a_deploy_that_is_rolled_back_does_not_beat_a_working_one(fails_on, fails_after_merge):
    it = Sides(shop())
    failing, working = (it.one, it.other) if fails_on == "one" else (it.other, it.one)
    for host in it.cluster.hosts if fails_after_merge else ():
        host.engine.behave("web:bad", Behaviour(ends_after_s=35.0))
    it.deploy(working, shop(2), "web")
    it.deploy(failing, shop("bad", update=replace(ROLLING_BACK, monitor_s=50.0)), "web")
    assert it.merged() == {"web:2", "api:1"}
    assert (it.outcomes()[:2], it.overridden()) == (["succeeded", "succeeded"], [])
    assert "mixed_versions" not in it.ask("status")


@pytest.mark.parametrize(("first", "wins"), [("one", 3), ("other", 2)])
def test_a_version_that_was_rolled_back_to_competes_as_the_deploy_that_had_set_it(first, wins):
    it = Sides(shop())
    deploys = [(it.one, 2), (it.other, 3)]
    for host, version in deploys if first == "one" else reversed(deploys):
        it.deploy(host, shop(version), "web")
    it.deploy(it.other, shop("bad", update=ROLLING_BACK), "web")
    assert it.merged() == {f"web:{wins}", "api:1"}
    assert it.outcomes()[:4] == ["succeeded", "overridden", "succeeded", "failed"]
    assert len(it.overridden()) == 1


def test_a_change_that_does_not_fit_to_another_is_reported_with_that_cause():
    def ports(web: int, *api: int) -> Spec:
        spec = shop(ingress=(Port(80, host=web),))
        own = replace(spec.services[0], ingress=tuple(Port(80, host=each) for each in api))
        return replace(spec, services=(own, spec.services[1]))

    it = Sides(ports(8081), has_private_networks=True)
    it.deploy(it.one, ports(8082), "web")
    it.deploy(it.other, ports(8081, 8082), "api")
    it.merged()
    (problem,) = it.overridden()
    assert "decides" not in problem["cause"]
    assert problem["cause"].endswith(
        "definition of web was dropped, because the result would be invalid: web has the port 8082/tcp, like api"
    )


@pytest.mark.parametrize(
    ("winner", "services", "fix"),
    [("stop", ["web"], "gary start shop/web"), ("scale", {"web": 3}, "gary scale shop web=")],
)
def test_the_fix_for_a_lost_scale_suits_the_setting_and_either_choice_ends_the_problem(winner, services, fix):
    it = Sides(shop())
    it.ask("scale", it.other, services={"web": 2})
    it.cluster.run(5.0)
    it.ask(winner, services=services)
    it.merged()
    (problem,) = it.overridden()
    assert (fix in problem["fix"], "deploy" in problem["fix"]) == (True, False)
    it.ask(winner, services=services)
    assert it.overridden() == []
