"""What users see after a merge: the loser, the stamps of waiting commands, rollback targets and erased secrets."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.deploy.deploy_wait import DeployWatch, Progress
from gary.model.errors import CommandError, ErrorCode
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Mount, MountType, Service, Spec, Update, to_json
from tests.simulations.access import test_external_secrets as secrets
from tests.simulations.backups.test_backups import DB, on
from tests.simulations.deploy.test_outdated_nodes import divided, healed, shop, state_on
from tests.simulations.notifications.test_notifications import Phone
from tests.simulations.support import cluster_of, settled

pytestmark = pytest.mark.long


def deploy(cluster, host, spec, *services, **flags):
    answer = cluster.answer(host, "deploy", {"spec": to_json(spec), "services": list(services), **flags})
    cluster.run(5.0)
    return answer


def status(cluster, host):
    return cluster.answer(host, "status", {"app": "shop"})


def test_a_loser_that_has_reported_success_is_notified_until_the_next_deploy():
    cluster, first, outdated = divided(shop("1"))
    phone = Phone(cluster)
    lost, won = deploy(cluster, outdated, shop("2"), "web"), deploy(cluster, first, shop("3"), "web")
    assert healed(cluster) == {"api:1": 3, "web:3": 3}
    message = phone.until("was overridden", 60.0)
    assert (
        "'deploy --service' on n2 (generation 2) was overridden by the concurrent 'deploy --service' on n0" in message
    )
    merge, _, loser, _ = cluster.answer(first, "history", {"app": "shop"})["generations"]
    assert (merge["action"], loser["stamp"], loser["outcome"]) == ("merge", lost["stamp"], "overridden")
    assert loser["overridden_by"] == [
        {"generation": 3, "stamp": won["stamp"], "service": "web", "setting": "definition"}
    ]
    now = status(cluster, outdated)
    assert (now["state"], now["stamp"], now.get("merged_stamps")) == ("whole", won["stamp"], None)
    assert [each["code"] for each in now["other_problems"]] == ["command_overridden"]
    deploy(cluster, first, shop("3"), "web")
    assert status(cluster, outdated)["other_problems"] == []
    phone.until("Resolved: a command for shop was overridden", 120.0)


def test_both_of_two_waiting_commands_on_different_services_see_their_success():
    cluster, first, outdated = divided(shop("1"))
    answers = deploy(cluster, outdated, shop("2"), "web"), deploy(cluster, first, shop("2"), "api")
    assert healed(cluster) == {"api:2": 3, "web:2": 3}
    for answer in answers:
        watch = DeployWatch(answer["generation"], 60.0, 0.0, answer["stamp"])
        assert watch.judge(status(cluster, first), 1.0) is Progress.WHOLE


def test_a_command_that_changes_nothing_on_its_host_still_replaces_what_that_host_has_missed():
    cluster, first, outdated = divided(shop("1"))
    cluster.answer(first, "stop", {"app": "shop", "services": ["web"]})
    cluster.run(5.0)
    cluster.answer(outdated, "start", {"app": "shop", "services": ["web"]})
    assert healed(cluster) == {"api:1": 3, "web:1": 3}
    assert deploy(cluster, first, shop("1"))["generation"] == deploy(cluster, first, shop("1"))["generation"]


def test_automatic_rollbacks_of_different_services_on_two_sides_both_apply():
    cluster, (good, bad) = cluster_of(2, 1), ([], [])
    for name, host in zip(("api", "web"), cluster.hosts, strict=True):
        host.engine.behave("bad", Behaviour(ends_after_s=20.0))
        good.append(on(Service(name, "good"), host.name))
        bad.append(replace(good[-1], image="bad", update=Update(failure_action=FailureAction.ROLLBACK, monitor_s=60.0)))
    deploy(settled(cluster, Spec("shop", tuple(good))), cluster.hosts[0], Spec("shop", tuple(bad)))
    cluster.partition(*([host] for host in cluster.hosts))
    cluster.run(40.0)
    assert [list(state_on(host).updates.rolled_back) for host in cluster.hosts] == [["api"], ["web"]]
    assert healed(cluster) == {"good": 2}
    assert all(state_on(host).updates.rolled_back.keys() == {"api", "web"} for host in cluster.hosts)


def test_the_losing_value_of_a_secret_is_reported_and_erased():
    cluster = secrets.using(3, 1, secrets.SHOP)
    first, _, outdated = cluster.hosts
    phone = Phone(cluster)
    cluster.cut(outdated)
    cluster.run(20.0)
    for host, value in ((outdated, b"loser"), (first, b"winner")):
        secrets.put(cluster, value, host)
        cluster.run(5.0)
    cluster.heal()
    assert "on n2 (generation 2) was overridden" in phone.until("was overridden", 90.0)
    cluster.run(30.0)
    assert set(secrets.values(cluster)) == {b"winner"}
    for host in cluster.hosts:
        (state,) = (each.state for each in host.agent.deployments.values() if each.state.value)
        assert {spec.value.data for spec in state.specs.values()} == {b"winner"}


@pytest.mark.parametrize("has_missed_it", [True, False])
def test_a_command_that_a_removal_has_missed_is_notified_once_even_after_a_reboot(has_missed_it):
    cluster = settled(cluster_of(3, 1), shop("1"))
    first, _, outdated = cluster.hosts
    phone = Phone(cluster)
    deploy(cluster, outdated, shop("2"), "web")
    cluster.cut(outdated)
    cluster.run(20.0)
    if has_missed_it:
        deploy(cluster, outdated, shop("3"), "web")
    cluster.answer(first, "remove", {"app": "shop"})
    cluster.run(20.0)
    for host in cluster.hosts:
        cluster.restart(host)
    cluster.heal()
    cluster.run(150.0)
    told = [each.message.body for each in phone.unread() if "discarded" in each.message.title + each.message.body]
    assert ["'deploy --service' on n2 (generation 3) was discarded" in each for each in told] == [True] * has_missed_it


def test_a_first_deploy_that_another_has_overtaken_is_told_so():
    cluster = cluster_of(3, 1)
    alone = replace(shop("1"), services=(on(Service("web", "web:1"), "n0"),), resilience=1)
    router = cluster.operator(cluster.hosts[2])._router
    nowhere = router.agent.holders("shop")
    settled(cluster, alone, cluster.hosts[0])
    with pytest.raises(CommandError, match="another command has just deployed it") as raised:
        router.deploy(nowhere, "shop", {"spec": to_json(alone)})
    assert raised.value.code is ErrorCode.CONFLICT


def test_the_problem_names_the_volume_that_only_the_loser_has_used():
    def version(host, volume):
        return Spec("shop", (replace(on(DB, host), mounts=(Mount(MountType.VOLUME, volume, "/data"),)),))

    cluster, first, outdated = divided(version("n0", "old"))
    deploy(cluster, outdated, version("n0", "second"), new_data=True)
    deploy(cluster, first, version("n0", "third"), new_data=True)
    healed(cluster)
    causes = [
        each["cause"] for each in status(cluster, first)["other_problems"] if each["code"] == "command_overridden"
    ]
    assert [cause.partition("; ")[2] for cause in causes] == ["its data in second is kept, but not used"]
