"""Tests of the initial contents of writable relative bind mounts, in cases that a healthy cluster never reaches."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.commands.deploy.warnings import failover_warnings
from gary.core.commands.volumes.mounts.carry_over import former_sources, with_host_paths
from gary.core.commands.volumes.mounts.hosts import Hosts, MountPlan
from gary.core.commands.volumes.mounts.initial_contents import plan_initial_contents
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.deployments.volumes.initial_contents import with_versions
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError
from gary.model.identity import Claim, Generation
from gary.spec import Mount, MountType, Partition, Payload, Service, Spec
from tests.gary.facts import claims

MOUNT = Mount(MountType.BIND, "/srv/shop/db", "/db", beside="db", payload=Payload.of(b"1"), imprint="file:1")
FULL = Hosts({"a": AvailableResources("a", runtimes=("docker",))}, str)


def shop(mount: Mount = MOUNT) -> Spec:
    return Spec("shop", (Service("web", image="img", mounts=(mount,), partition=Partition.HOLD),))


def after(*mounts: Mount) -> State:
    return State({Generation("i", clock, "a"): shop(mount) for clock, mount in enumerate(mounts)})


def test_a_deploy_fails_while_a_live_host_does_not_report_its_paths() -> None:
    with pytest.raises(CommandError, match=r"cannot check whether a already has \./db"):
        plan_initial_contents(State(), shop(), PathSearchResult(silent={"a": "no answer"}), FULL, MountPlan())


@pytest.mark.parametrize(("imprint", "homes"), [("file:rows", {"web/1": "a"}), ("file:1", {})])
def test_a_full_host_becomes_the_home_node_if_its_file_differs_from_the_upload(
    imprint: str, homes: dict[str, str]
) -> None:
    plan_initial_contents(State(), shop(), PathSearchResult({"db": {"a": imprint}}), FULL, plan := MountPlan())
    assert plan.homes == homes


@pytest.mark.parametrize("has_run", [False, True])
def test_a_host_path_is_uploaded_if_its_service_has_never_run(has_run: bool) -> None:
    promise = Promise("a", "web/1", Claim(1, "a"), Generation("i", 0, "a"), 1, PromiseState.FAILING, has_run)
    state = replace(after(MOUNT.of_the_host()), promises=(promise,))
    assert with_host_paths(state, shop(), lambda spec: spec) == (state.spec if has_run else shop())


def test_another_checkout_keeps_the_path_that_an_older_gary_has_deployed() -> None:
    assert former_sources(after(MOUNT.of_the_host()), shop(replace(MOUNT, source="/home/db"))) == {"db": MOUNT.source}


@pytest.mark.parametrize(("on_home_node", "undone"), [("file:1", ("file:2",)), ("file:2", ())])
def test_a_rollback_undoes_only_what_the_deploy_has_done_to_a_file(on_home_node: str, undone: tuple[str, ...]) -> None:
    running = replace(after(MOUNT), volume_claims=claims(HomeRecord("a", "web/1", 0, 0, (MOUNT.source,), "a")))
    spec, _ = plan_initial_contents(
        running,
        shop(replace(MOUNT, imprint="file:2")),
        PathSearchResult(edited={"db": {"a": on_home_node}}),
        FULL,
        MountPlan(),
    )
    state = after(MOUNT, *spec.services[0].mounts, MOUNT)
    assert with_versions(state, "a", state.services["web"]).mounts[0].replaces == undone


@pytest.mark.parametrize(
    ("others", "advice"),
    [
        ((), "it may write to ./db; if it only reads ./db, add ':ro' so that it can fail over"),
        (
            (Mount(MountType.VOLUME, "rows", "/rows"),),
            "its data is on that host (rows) and it may write to ./db; "
            "if it only reads ./db, add ':ro' so that no write keeps your edits out",
        ),
    ],
)
def test_the_warning_about_a_writable_file_says_what_read_only_would_gain(
    others: tuple[Mount, ...], advice: str
) -> None:
    service = replace(shop().services[0], mounts=(MOUNT, *others))
    assert failover_warnings(Spec("shop", (service,)), []) == [f"web will not move if its host fails: {advice}"]
