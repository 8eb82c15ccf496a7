"""Applications share an external secret, and get its new values despite host failures and partitions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.base import ContainerState
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, File, FileKind, Payload, Service, Spec, Update, to_json
from gary.spec.external import VALUE_BYTES_MAX, secret
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, Safely, app, asked, cluster_of, growth, settled

pytestmark = pytest.mark.long

seeds = pytest.mark.parametrize("seed", SEEDS)
NAME, DOCUMENT = "DB.password", "secret.DB.password"
FILE = File(FileKind.SECRET, "password", "/run/secrets/password", external=NAME)
SHOP = app(3, files=(FILE,))
BLOG = Spec("blog", (Service("other", "other"), Service("php", "php", files=(replace(FILE, kind=FileKind.CONFIG),))))


def put(cluster: Cluster, value: bytes, host: Host | None = None, name: str = NAME) -> Any:
    return cluster.answer(host or cluster.hosts[0], "deploy", {"spec": to_json(secret(name, value))})


def using(count: int, seed: int, *specs: Spec, **options: Any) -> Cluster:
    cluster = cluster_of(count, seed, **options)
    put(cluster, b"first")
    cluster.run(2.0)
    for host, spec in zip(reversed(cluster.hosts), specs, strict=False):
        settled(cluster, spec, host)
    return cluster


def values(cluster: Cluster, hosts: Sequence[Host] = ()) -> list[bytes | None]:
    """Return the secret values that the running containers were created with, looked up by fingerprint."""
    found = []
    for host in hosts or cluster.live():
        assert host.agent is not None
        files = {
            deployment.state.versions.fingerprints[generation, service.name]: service.files
            for deployment in host.agent.deployments.values()
            for generation, spec in deployment.state.specs.items()
            for service in spec.services
        }
        for container in host.engine.present(cluster.clock.now):
            if container.state is ContainerState.RUNNING:
                found += [file.payload.data for file in files.get(container.labels.fingerprint, ()) if file.payload]
    return found


def holders(cluster: Cluster, name: str) -> set[str]:
    hosts = cluster.live()
    return {
        host.name
        for host in hosts
        if host.agent and any(deployment.name == name for deployment in host.agent.deployments.values())
    }


def summary(cluster: Cluster, name: str) -> Any:
    return next(entry for entry in cluster.answer(cluster.live()[0], "ps")["deployments"] if entry["name"] == name)


def are_current(cluster: Cluster, name: str = DOCUMENT) -> list[bool]:
    return [user["current"] for user in summary(cluster, name)["secret"]["users"]]


@seeds
def test_a_new_value_replaces_its_users_one_by_one_and_the_same_value_replaces_nothing(seed: int) -> None:
    cluster = cluster_of(8, seed)
    cluster.watch(safely := Safely())
    put(cluster, b"first")
    cluster.run(2.0)
    settled(cluster, SHOP, cluster.hosts[7])
    settled(cluster, BLOG, cluster.hosts[6])
    assert values(cluster) == [b"first"] * 4
    started = cluster.started()
    put(cluster, b"first", cluster.hosts[3])
    settled(cluster, SHOP)
    assert (cluster.started(), summary(cluster, "shop")["generation"]) == (started, 1)

    def is_replaced() -> bool:
        assert sum(slot.startswith("web/") for slot in cluster.running()) >= 2
        return values(cluster) == [b"second"] * 4

    put(cluster, b"second", cluster.hosts[4])
    assert cluster.run_until(is_replaced, 60.0, 0.05)
    assert len(started.keys() & cluster.started().keys()) == 1
    settled(cluster, SHOP)
    assert [summary(cluster, name)["generation"] for name in ("shop", "blog")] == [2, 2]
    cluster.run(90.0)
    assert holders(cluster, DOCUMENT) == holders(cluster, "shop") | holders(cluster, "blog")
    assert are_current(cluster) == [True, True]
    assert growth(cluster, 70.0) == safely.violations == []


def test_no_reply_contains_the_value_or_its_digest() -> None:
    cluster = using(3, 1, SHOP)
    answers = [put(cluster, b"second")]
    cluster.run(20.0)
    operator = cluster.operator(cluster.hosts[0])
    for operation in ("ps", "status", "promises", "endpoints", "events"):
        for name in (DOCUMENT, "shop"):
            answers += operator.command(OPERATIONS[operation], {"app": name})
    answers += operator.command(ops.DEPLOY, {"spec": to_json(SHOP), "dry_run": True})
    assert answers[-1]["generation"] == 2
    for fragment in ("second'", "c2Vjb25k", Payload.of(b"second").digest[7:19]):
        assert fragment not in repr(answers)


def test_the_error_for_a_missing_secret_shows_the_command_that_sets_it() -> None:
    cluster = cluster_of(1, 1)
    assert f"gary secret set {NAME} < FILE" in repr(cluster.deploy(cluster.hosts[0], SHOP).error)
    assert cluster.answer(cluster.hosts[0], "ps")["deployments"] == []


def test_only_an_operator_authorized_for_a_secret_can_use_it() -> None:
    cluster = using(5, 1)
    outside = next(host for host in cluster.hosts if host.name not in holders(cluster, DOCUMENT))
    colleague = cluster.operator(outside, KeyPair(b"c" * SEED_SIZE_BYTES))
    for spec in (SHOP, secret(NAME, b"theirs")):
        with pytest.raises(CommandError, match="is not authorized for"):
            list(colleague.command(ops.DEPLOY, {"spec": to_json(spec)}))
    for origin, message in (
        ("", "missing the origin"),
        (f"{'0' * 32}.1.{outside.node}", "timed out fetching the secret"),
    ):
        with pytest.raises(CommandError, match=message):
            list(asked(cluster, outside, "deploy", {"spec": to_json(app(1, files=(replace(FILE, origin=origin),)))}))
    cluster.answer(outside, "grant", {"app": DOCUMENT, "operator": colleague.credential(DOCUMENT)})
    list(colleague.command(ops.DEPLOY, {"spec": to_json(SHOP), "dry_run": True}))
    cluster.run(2.0)
    assert outside.name not in holders(cluster, DOCUMENT)
    list(colleague.command(ops.DEPLOY, {"spec": to_json(SHOP)}))
    assert cluster.run_until(lambda: values(cluster) == [b"first"] * 3, 30.0)


@seeds
def test_a_secret_in_use_survives_restarts_and_epochs(seed: int) -> None:
    cluster = using(5, seed, SHOP, BLOG, changes_per_epoch=10)
    for host in cluster.hosts:
        cluster.restart(host)
        cluster.run(3.0)
        put(cluster, host.name.encode())
        cluster.run(10.0)
    assert cluster.run_until(lambda: values(cluster) == [cluster.hosts[-1].name.encode()] * 4, 60.0)
    first = cluster.hosts[0]
    assert "in use by 2 applications" in repr(cluster.command(first, "remove", {"app": DOCUMENT}).error)
    cluster.answer(first, "remove", {"app": "blog"})
    settled(cluster, app(3))
    cluster.run(60.0)
    assert len(holders(cluster, DOCUMENT)) == 3
    cluster.answer(first, "remove", {"app": DOCUMENT})
    assert cluster.run_until(lambda: not holders(cluster, DOCUMENT), 30.0)


@seeds
def test_a_deploy_and_a_new_value_on_two_sides_of_a_partition_both_count(seed: int) -> None:
    cluster = using(3, seed, SHOP)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(30.0)
    assert cluster.deploy(cluster.hosts[2], app(4, files=(FILE,))).error is None
    cluster.run(5.0)
    put(cluster, b"second")
    cluster.run(30.0)
    assert set(values(cluster, cluster.hosts[:2])) == {b"second"}
    assert set(values(cluster, cluster.hosts[2:])) == {b"first"}
    cluster.heal()
    assert cluster.run_until(lambda: values(cluster) == [b"second"] * 4, 180.0)
    cluster.run(30.0)
    assert (values(cluster), summary(cluster, "shop")["wanted"]) == ([b"second"] * 4, 4)


@seeds
def test_the_later_of_two_secrets_created_during_a_partition_wins(seed: int) -> None:
    cluster = cluster_of(4, seed)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(20.0)
    for host, spec, value in ((cluster.hosts[0], SHOP, b"earlier"), (cluster.hosts[2], BLOG, b"later")):
        put(cluster, value, host)
        settled(cluster, spec, host)
    cluster.heal()
    assert cluster.run_until(lambda: values(cluster) == [b"later"] * 4, 180.0)


@seeds
def test_a_rolled_back_value_is_not_retried_until_the_next_deploy(seed: int) -> None:
    spec = app(2, files=(FILE,), update=Update(failure_action=FailureAction.ROLLBACK, monitor_s=10.0))
    cluster = using(3, seed, spec)
    for host in cluster.hosts:
        host.engine.behave("img", Behaviour(ends_after_s=3.0))
    put(cluster, b"wrong")
    assert cluster.run_until(lambda: b"wrong" in values(cluster), 30.0)
    for host in cluster.hosts:
        host.engine.behave("img", Behaviour())
    cluster.run(90.0)
    assert values(cluster) == [b"first"] * 2
    assert (summary(cluster, "shop")["generation"], are_current(cluster)) == (3, [False])
    assert cluster.deploy(cluster.hosts[0], spec).error is None
    assert cluster.run_until(lambda: values(cluster) == [b"wrong"] * 2, 60.0)


def test_several_services_can_share_a_secret_of_maximum_size_but_a_second_one_is_rejected() -> None:
    large = b"x" * VALUE_BYTES_MAX
    services = [Service(name, "img", files=(FILE,)) for name in "ab"]
    spec = Spec("shop", (*services, Service("c", "img", files=(replace(FILE, external="shop"),))))
    cluster = using(2, 1)
    put(cluster, b"small", name="shop")
    settled(cluster, spec)
    put(cluster, large)
    assert cluster.run_until(lambda: values(cluster).count(large) == 2, 30.0)
    put(cluster, large.upper(), name="shop")
    cluster.run(10.0)
    assert are_current(cluster, "secret.shop") == [False]
    assert "cannot apply" in repr(list(cluster.operator(cluster.hosts[0]).command(ops.EVENTS, {"app": "shop"})))
    assert "with its external secrets" in repr(cluster.deploy(cluster.hosts[0], spec).error)


def test_a_secret_outlives_holders_that_leave_or_die() -> None:
    cluster = using(5, 1, SHOP)
    leaving, dying, staying = [host for host in cluster.hosts if host.name in holders(cluster, "shop")][:3]
    assert cluster.command(leaving, "leave", {"timeout_s": 60.0}, 70.0).error is None
    cluster.run(2.0)
    put(cluster, b"second", staying)
    cluster.kill(dying)
    rest = [host for host in cluster.hosts if host not in (leaving, dying)]
    assert cluster.run_until(lambda: values(cluster, rest) == [b"second"] * 3, 120.0)
    assert cluster.run_until(lambda: holders(cluster, DOCUMENT) == {host.name for host in rest}, 30.0)


@pytest.mark.parametrize("former_users", [(), (replace(app(1, files=(FILE,)), resilience=1),)])
def test_an_unused_secret_survives_the_loss_of_any_two_nodes(former_users: tuple[Spec, ...]) -> None:
    cluster = cluster_of(7, 1)
    assert len(put(cluster, b"first")["durable_on"]) == 3
    cluster.run(2.0)
    for spec in former_users:
        settled(cluster, spec, cluster.hosts[-1])
        assert cluster.run_until(lambda: holders(cluster, DOCUMENT) == holders(cluster, "shop"), 120.0)
        assert len(holders(cluster, DOCUMENT)) == 1
        cluster.answer(cluster.hosts[-1], "remove", {"app": spec.name})
    cluster.run(60.0)
    for _ in range(2):
        *lost, _ = stored = [host for host in cluster.live() if host.name in holders(cluster, DOCUMENT)]
        assert len(stored) == 3
        for host in lost:
            cluster.kill(host)
        cluster.run(90.0)
    settled(cluster, SHOP, cluster.live()[0])
    assert values(cluster) == [b"first"] * 3


@pytest.mark.parametrize("former_users", [(), (SHOP,)])
def test_a_secret_without_users_is_handed_over_when_all_its_holders_leave(former_users: tuple[Spec, ...]) -> None:
    cluster = using(5, 1, *former_users)
    cluster.run(40.0)
    for spec in former_users:
        cluster.answer(cluster.hosts[0], "remove", {"app": spec.name})
    leaving = [host for host in cluster.hosts if host.name in holders(cluster, DOCUMENT)]
    for host in leaving:
        assert cluster.command(host, "leave", {"timeout_s": 60.0}, 70.0).error is None
    cluster.run(70.0)
    rest = [host for host in cluster.hosts if host not in leaving]
    settled(cluster, SHOP, rest[0])
    assert values(cluster, rest) == [b"first"] * 3
