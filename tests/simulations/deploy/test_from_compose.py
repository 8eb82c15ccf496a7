"""Tests a first deploy beside Docker Compose: it finds the project's data, never shares it, and can take it over."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.host.host_policy import ALL, Policy
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState
from gary.runtime.memory import Behaviour
from gary.runtime.other_containers import OtherContainer, OtherMount, OtherVolume
from gary.spec import Constraint, Dependency, Mount, MountType, Partition, Port, Service, Spec, to_json
from gary.spec.host_data import EMPTY, UNKNOWN
from simulations.content.image_builder import DeclaredImage, ImageBuilder
from simulations.faults.replication import OFTEN
from tests.simulations.support import Safely, asked, cluster_of, deployed, is_whole

VOLUME = Mount(MountType.VOLUME, "data", "/data")
RELATIVE = Mount(MountType.BIND, "/laptop/shop/files", "/files", beside="files")
ANONYMOUS = "a" * 64
SHOP_DATA = OtherVolume("shop_data", "shop", "data")
DB = Service("db", image="postgres:15", mounts=(VOLUME,), partition=Partition.HOLD)
WEB = Service("web", image="web", ports=(Port(80, host=8080),), depends_on=(Dependency("db"),))


def shop(*services):
    return Spec("shop", tuple(sorted(services or (DB,), key=lambda service: service.name)))


def composed(service, *mounts, project="shop", number=1, **more):
    name = f"{project}-{service}-{number}"
    fields = {"repository": "docker.io/library/other", "is_running": True, "directory": "/srv/shop", **more}
    return OtherContainer(f"id-{name}", name, project, service, number, mounts=mounts, **fields)


COMPOSE_DB = composed("db", OtherMount("/data", volume="shop_data"))


def on(host):
    return (Constraint("node.hostname", True, host.name),)


def request(cluster, spec, **more):
    (answer,) = asked(cluster, cluster.hosts[0], "deploy", {"spec": to_json(spec), **more})
    return answer


def deploy(cluster, spec, **more):
    answer = request(cluster, spec, **more)
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 60.0, 0.5)
    return answer


def refusal(cluster, spec, **more):
    with pytest.raises(CommandError) as raised:
        request(cluster, spec, **more)
    assert not any(host.agent.deployments for host in cluster.live())
    return f"{raised.value.message}\n{raised.value.hint}"


def remove(cluster):
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not any(host.agent.deployments for host in cluster.live()), 30.0)
    cluster.run(3.0)


# Existing data


@pytest.mark.long
@pytest.mark.parametrize("replicate", [None, OFTEN])
@pytest.mark.parametrize("index", range(4))
def test_a_first_deploy_starts_on_the_host_that_has_the_volume(index, replicate):
    cluster = cluster_of(4, 1)
    cluster.hosts[index].projects.volumes = [SHOP_DATA]
    cluster.hosts[index - 1].projects.volumes = [replace(SHOP_DATA, is_empty=True)]
    answer = deploy(cluster, shop(replace(DB, replicate=replicate)))
    assert cluster.running() == {"db/1": [cluster.hosts[index].name]}
    assert f"the volume shop_data already exists on {cluster.hosts[index].name}" in answer["notes"][0]


@pytest.mark.long
def test_a_service_that_is_added_later_finds_its_volume():
    cluster = cluster_of(4, 1)
    cluster.hosts[3].projects.volumes = [SHOP_DATA]
    deploy(cluster, shop(Service("web", image="web")))
    deploy(cluster, shop(DB, Service("web", image="web")))
    assert cluster.running()["db/1"] == [cluster.hosts[3].name]


@pytest.mark.long
def test_services_that_only_read_a_volume_start_on_the_only_host_that_has_it():
    cluster = cluster_of(4, 1)
    cluster.hosts[3].projects.volumes = [SHOP_DATA]
    deploy(cluster, shop(Service("web", image="web", replicas=2, mounts=(replace(VOLUME, read_only=True),))))
    assert cluster.running() == {"web/1": [cluster.hosts[3].name], "web/2": [cluster.hosts[3].name]}


@pytest.mark.long
def test_a_volume_chooses_between_directories_but_never_leaves_the_only_one_behind():
    cluster = cluster_of(4, 1)
    cluster.hosts[1].files.own[RELATIVE.source] = "tree:old"
    cluster.hosts[3].projects.volumes = [SHOP_DATA]
    spec = shop(replace(DB, mounts=(VOLUME, RELATIVE)))
    assert f"has files on {cluster.hosts[1].name}, but db would run elsewhere" in refusal(cluster, spec)
    cluster.hosts[3].files.own[RELATIVE.source] = "tree:new"
    answer = deploy(cluster, spec)
    assert cluster.running() == {"db/1": [cluster.hosts[3].name]}
    assert f"./files has different contents on {cluster.hosts[1].name}" in " ".join(answer["warnings"])


@pytest.mark.long
def test_a_directory_with_files_outranks_empty_ones():
    cluster = cluster_of(4, 1)
    for host in cluster.hosts:
        host.files.own["/srv/db"] = UNKNOWN if host is cluster.hosts[3] else EMPTY
    deploy(cluster, shop(replace(DB, mounts=(Mount(MountType.BIND, "/srv/db", "/data"),))))
    assert cluster.running() == {"db/1": [cluster.hosts[3].name]}


@pytest.mark.long
def test_data_on_several_hosts_is_refused_until_a_constraint_chooses_one():
    cluster = cluster_of(4, 1)
    first, second = cluster.hosts[1:3]
    first.projects.volumes = second.projects.volumes = [SHOP_DATA]
    said = refusal(cluster, shop())
    assert all(f"shop_data on {host.name} (" in said for host in (first, second))
    assert "node.hostname == HOST" in said
    answer = deploy(cluster, shop(replace(DB, constraints=on(second))))
    assert f"the volume shop_data on {first.name} is kept and not used" in answer["notes"]
    deploy(cluster, shop())
    assert cluster.running() == {"db/1": [second.name]}


@pytest.mark.long
def test_each_host_with_the_volume_gets_one_replica():
    cluster = cluster_of(5, 1)
    cluster.hosts[3].projects.volumes = cluster.hosts[4].projects.volumes = [SHOP_DATA]
    deploy(cluster, shop(replace(DB, replicas=2)))
    assert sorted(cluster.running().values()) == [[host.name] for host in cluster.hosts[3:]]


@pytest.mark.long
def test_a_removed_application_returns_to_its_own_data_and_names_the_other():
    cluster = cluster_of(4, 1)
    deploy(cluster, shop(replace(DB, constraints=on(cluster.hosts[1]))))
    remove(cluster)
    cluster.hosts[3].projects.volumes = [SHOP_DATA]
    answer = deploy(cluster, shop())
    assert cluster.running() == {"db/1": [cluster.hosts[1].name]}
    assert f"not with the older shop_data on {cluster.hosts[3].name}" in " ".join(answer["warnings"])


def test_a_project_with_another_name_is_named():
    cluster = cluster_of(3, 1)
    cluster.hosts[2].projects.volumes = [OtherVolume("old_data", "old", "data"), OtherVolume("blog_db", "blog", "db")]
    (warning,) = (each for each in request(cluster, shop())["warnings"] if "project" in each)
    assert f"the project old on {cluster.hosts[2].name}" in warning
    assert "--name old" in warning


@pytest.mark.parametrize(
    ("mount", "written"),
    [(OtherMount("/files", path="/srv/shop/files"), (RELATIVE,)), (OtherMount("/files", volume=ANONYMOUS), (VOLUME,))],
)
def test_a_first_deploy_is_refused_if_only_a_take_over_would_keep_the_data(mount, written):
    cluster, spec = cluster_of(3, 1), shop(replace(DB, mounts=written))
    cluster.hosts[2].projects.containers = [composed("db", mount, is_running=False)]
    said = refusal(cluster, spec)
    assert f"shop-db-1 on {cluster.hosts[2].name} has data at /files" in said
    assert "add --take-over" in said
    assert request(cluster, spec, new_data=True)["created"]


def with_image_volume(is_local):
    """Return a cluster whose registry has the image of ``DB``, which declares a volume."""
    cluster = cluster_of(3, 1)
    hosts = (cluster.hosts[0].name,) if is_local else ()
    ImageBuilder(cluster, [DeclaredImage(DB.image, "public", hosts=hosts, volumes=("/data",))])
    return cluster


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize(("index", "is_running"), [(0, False), (2, False), (2, True)])
def test_a_first_deploy_finds_the_image_volume_of_a_compose_container_anywhere(index, is_running, is_local):
    cluster, spec = with_image_volume(is_local), shop(replace(DB, mounts=()))
    home = cluster.hosts[index]
    home.projects.containers = [composed("db", OtherMount("/data", volume=ANONYMOUS), is_running=is_running)]
    with pytest.raises(CommandError, match=f"shop-db-1 on {home.name} has data at /data") as raised:
        deployed(cluster, cluster.hosts[0], spec)
    assert "add --take-over" in raised.value.hint
    assert not any(host.agent.deployments for host in cluster.live())
    assert deployed(cluster, cluster.hosts[0], spec, new_data=True)["created"]


@pytest.mark.parametrize("case", ["image without volumes", "update"])
def test_a_deploy_that_cannot_miss_an_image_volume_waits_for_no_other_host(case):
    cluster, spec = cluster_of(4, 1), replace(shop(Service("web", image="web")), resilience=1)
    first = cluster.hosts[0]
    ImageBuilder(cluster, [DeclaredImage("web", "public", hosts=() if case == "update" else (first.name,))])
    if case == "update":
        deployed(cluster, first, spec)
    cluster.kill(next(host for host in reversed(cluster.hosts) if not host.agent.deployments))
    began = cluster.clock.now
    deployed(cluster, first, spec, dry_run=True)
    assert cluster.clock.now - began < 1.0


def test_a_volume_that_compose_would_drop_too_does_not_prevent_a_deploy():
    cluster = cluster_of(3, 1)
    mounts = OtherMount("/data", volume=ANONYMOUS), OtherMount("/old", volume="shop_old")
    one_off = composed("db", OtherMount("/a", volume=ANONYMOUS), number=0, is_running=False)
    cluster.hosts[2].projects.containers = [composed("db", *mounts, is_running=False), one_off]
    assert request(cluster, shop())["created"]


@pytest.mark.long
@pytest.mark.parametrize("replicate", [None, OFTEN])
@pytest.mark.parametrize("cause", ["constraint", "other data"])
@pytest.mark.parametrize("source", ["data", "/srv/db"])
def test_a_service_starts_without_the_data_on_another_host_only_with_new_data(source, cause, replicate):
    cluster = cluster_of(4, 1)
    home, other = cluster.hosts[1:3]
    other.projects.volumes = [SHOP_DATA]
    for host in cluster.hosts:
        host.files.own["/srv/db"] = UNKNOWN if host is other else EMPTY
    db = replace(DB, mounts=(), constraints=on(home), replicate=replicate)
    if cause == "other data":
        deploy(cluster, shop(db := replace(db, mounts=(Mount(MountType.VOLUME, "logs", "/logs"),))))
        db = replace(db, constraints=())
    mount = VOLUME if source == "data" else Mount(MountType.BIND, source, "/data")
    spec = shop(replace(db, mounts=(mount, *db.mounts)))
    with pytest.raises(CommandError, match=f"{source} has data on {other.name}"):
        request(cluster, spec)
    deploy(cluster, spec, new_data=True)
    assert cluster.running() == {"db/1": [home.name]}


@pytest.mark.long
def test_a_service_with_data_gets_a_further_volume_that_its_own_host_has():
    cluster = cluster_of(3, 1)
    cluster.hosts[1].projects.volumes = [SHOP_DATA]
    logs = Mount(MountType.VOLUME, "logs", "/logs")
    deploy(cluster, shop(replace(DB, mounts=(logs,), constraints=on(cluster.hosts[1]))))
    answer = deploy(cluster, shop(replace(DB, mounts=(VOLUME, logs))))
    assert f"the volume shop_data already exists on {cluster.hosts[1].name} and will be used as is" in answer["notes"]


@pytest.mark.long
def test_the_hosts_that_could_not_be_asked_are_named():
    cluster = cluster_of(4, 1)
    down, without_engine = cluster.hosts[2:]
    cluster.kill(down)
    without_engine.engine.go_down()
    cluster.run(20.0)
    warnings = " ".join(request(cluster, shop())["warnings"])
    assert f"on {down.name} (unreachable)" in warnings
    assert f"on {without_engine.name} (the engine is down)" in warnings


@pytest.mark.long
def test_the_search_tells_other_hosts_no_name():
    cluster = cluster_of(5, 1)
    cluster.watch(safely := Safely(b"shop", b"postgres"))
    deploy(cluster, shop())
    assert safely.violations == []


# Other instances


@pytest.mark.parametrize(
    ("container", "advice"),
    [
        (COMPOSE_DB, "add: --take-over"),
        (replace(COMPOSE_DB, is_running=False, starts_at_boot=True), "starts again after a reboot"),
        (replace(COMPOSE_DB, is_in_stack=True), "docker stack rm shop"),
        (replace(COMPOSE_DB, project="", service="", repository="docker.io/library/postgres"), "stop that container"),
    ],
)
def test_a_deploy_is_refused_while_another_instance_writes_the_data(container, advice):
    cluster = cluster_of(3, 1)
    cluster.hosts[2].projects.containers = [container]
    said = refusal(cluster, shop())
    assert f"the container shop-db-1 on {cluster.hosts[2].name}" in said
    assert advice in said


@pytest.mark.long
@pytest.mark.parametrize(
    "container",
    [
        replace(COMPOSE_DB, is_running=False),
        composed("backup", OtherMount("/data", volume="shop_data")),
        replace(COMPOSE_DB, mounts=(OtherMount("/data", volume="shop_data", is_writable=False),)),
    ],
)
def test_a_stopped_instance_a_backup_tool_and_a_reader_do_not_prevent_a_deploy(container):
    cluster = cluster_of(3, 1)
    cluster.hosts[2].projects.containers, cluster.hosts[2].projects.volumes = [container], [SHOP_DATA]
    deploy(cluster, shop())
    assert cluster.running() == {"db/1": [cluster.hosts[2].name]}


@pytest.mark.long
def test_an_instance_on_a_host_that_a_constraint_excludes_has_other_data():
    cluster = cluster_of(3, 1)
    cluster.hosts[2].projects.containers = [COMPOSE_DB]
    deploy(cluster, shop(replace(DB, constraints=on(cluster.hosts[1]))))


# Take-overs


class Project:
    """A cluster whose last host runs ``web`` and ``db`` under Compose. Commands go to the first host."""

    def __init__(self, seed=1):
        self.cluster = cluster_of(5, seed, has_private_networks=True)
        self.host = self.cluster.hosts[-1]
        self.compose = self.host.projects
        mounts = (*COMPOSE_DB.mounts, OtherMount("/files", path="/srv/shop/files"), OtherMount("/a", volume=ANONYMOUS))
        self.compose.containers = [replace(COMPOSE_DB, mounts=mounts, starts_at_boot=True), composed("web")]
        self.host.files.own["/srv/shop/files"] = "tree:real"
        self.db = replace(DB, mounts=(VOLUME, replace(RELATIVE, imprint="tree:sample")))
        self.spec = shop(self.db, WEB)

    @property
    def under_compose(self):
        return sorted(each.service for each in self.compose.containers if each.may_run)

    def run_until(self, condition, within_s=60.0):
        """Meanwhile, Gary must run nothing while Compose runs anything."""

        def check():
            assert not (self.under_compose and self.cluster.running())
            return condition()

        assert self.cluster.run_until(check, within_s, 0.01)

    def finish(self):
        self.run_until(lambda: len(self.cluster.running()) == len(self.spec.services), 120.0)
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.cluster.hosts[0]), 60.0, 0.5)
        assert self.under_compose == []
        assert self.cluster.running()["db/1"] == self.cluster.running()["web/1"] == [self.host.name]


@pytest.mark.parametrize("replicate", [None, OFTEN])
def test_a_take_over_prepares_the_containers_then_stops_compose_in_order_and_starts_on_its_data(replicate):
    project = Project()
    cluster, host = project.cluster, project.host
    project.spec = shop(replace(project.db, replicate=replicate), WEB, Service("new", image="new"))
    plan = request(cluster, project.spec, take_over=True)["take_over"]
    assert [(each["name"], each["slot"]) for each in plan["containers"]] == [
        ("shop-web-1", "web/1"),
        ("shop-db-1", "db/1"),
    ]
    project.run_until(lambda: project.compose.stopped)
    assert [each.state for each in host.engine.present(cluster.clock.now) if each.labels.slot != "new/1"] == [
        ContainerState.CREATED
    ] * 2
    project.finish()
    assert project.compose.stopped == [{"shop-web-1"}, {"shop-db-1"}]
    assert project.compose.adopted == {"db/1": {"/a": ANONYMOUS}, "web/1": {}}
    (deployment,) = host.agent.deployments.values()
    _, files = deployment.state.services["db"].mounts
    assert (files.source, files.payload) == ("/srv/shop/files", None)


@pytest.mark.long
def test_a_later_deploy_from_the_laptop_changes_nothing_and_the_flag_can_stay():
    project = Project()
    request(project.cluster, project.spec, take_over=True)
    project.finish()
    assert request(project.cluster, project.spec)["generation"] == 1
    again = request(project.cluster, project.spec, take_over=True)
    assert (again["generation"], again["take_over"]) == (1, None)


@pytest.mark.long
def test_a_service_without_data_fails_over_after_a_take_over():
    project = Project()
    request(project.cluster, project.spec, take_over=True)
    project.finish()
    project.cluster.kill(project.host)
    assert project.cluster.run_until(lambda: "web/1" in project.cluster.running(), 60.0)


@pytest.mark.long
def test_a_dry_run_changes_nothing():
    project = Project()
    assert request(project.cluster, project.spec, take_over=True, dry_run=True)["take_over"]["directory"] == "/srv/shop"
    project.cluster.run(30.0)
    assert (project.under_compose, project.compose.adopted) == (["db", "web"], {})


@pytest.mark.long
def test_compose_keeps_running_while_a_container_cannot_be_created():
    project = Project()
    project.host.engine.behave("web", Behaviour(refusal="no such device"))
    request(project.cluster, project.spec, take_over=True)
    project.cluster.run(120.0)
    assert (project.under_compose, project.cluster.running()) == (["db", "web"], {})
    assert "no such device" in str(project.cluster.answer(project.cluster.hosts[0], "status", {"app": "shop"}))
    project.spec = shop(project.db, replace(WEB, image="fixed"))
    request(project.cluster, project.spec, take_over=True)
    project.finish()


@pytest.mark.long
def test_nothing_starts_while_a_container_of_compose_cannot_be_stopped():
    project = Project()
    project.compose.stop_error = "the container is stuck"
    request(project.cluster, project.spec, take_over=True)
    project.cluster.run(60.0)
    assert project.cluster.running() == {}
    assert "the container is stuck" in str(project.cluster.answer(project.cluster.hosts[0], "status", {"app": "shop"}))
    project.compose.stop_error = ""
    project.finish()


@pytest.mark.long
def test_a_one_off_container_waits_for_the_end_of_a_take_over():
    project = Project()
    cluster, host = project.cluster, project.cluster.hosts[0]
    project.compose.stop_error = "the container is stuck"
    request(cluster, project.spec, take_over=True)
    cluster.run(10.0)
    number = cluster.post(host, "run", {"app": "shop", "service": "db"})

    def status():
        return [reply.item for reply in host.replies[number]][-1]

    cluster.run(10.0)
    assert status()["stage"] == "preparing"
    assert "waiting for the take-over from Docker Compose" in status()["reason"]
    project.compose.stop_error = ""
    assert cluster.run_until(lambda: status()["stage"] == "created", 60.0)
    assert project.under_compose == []


@pytest.mark.long
def test_a_take_over_names_a_container_that_something_starts_again():
    project = Project()
    running = list(project.compose.containers)
    request(project.cluster, project.spec, take_over=True)
    project.run_until(lambda: project.compose.stopped)
    project.compose.containers = running
    project.cluster.run(3.0)
    status = project.cluster.answer(project.cluster.hosts[0], "status", {"app": "shop"})
    assert "has started shop-web-1 again" in str(status)
    project.finish()


def test_a_key_with_the_role_deploy_cannot_take_over():
    project, key = Project(), KeyPair(b"k" * 32)
    cluster, first = project.cluster, project.cluster.hosts[0]
    cluster.answer(first, "grant_cluster", {"operator": cluster.operator(first, key).credential(""), "role": "deploy"})
    cluster.run(3.0)
    operator = cluster.operator(first, key, key_socket=True)
    with pytest.raises(CommandError, match="needs the role admin: it stops containers of Compose"):
        list(operator.command(ops.DEPLOY, {"spec": to_json(shop()), "take_over": True}))


@pytest.mark.long
def test_a_removal_cancels_a_take_over():
    project = Project()
    request(project.cluster, project.spec, take_over=True)
    project.run_until(lambda: project.compose.stopped)
    remove(project.cluster)
    assert (project.under_compose, project.cluster.running()) == (["db"], {})


@pytest.mark.long
@pytest.mark.parametrize("with_host", [False, True])
@pytest.mark.parametrize("after_s", [0.0, 0.1, 0.3, 0.8, 1.5, 2.2, 2.5])
def test_a_take_over_continues_after_a_crash_at_any_step(after_s, with_host):
    project = Project()
    request(project.cluster, project.spec, take_over=True)
    until_s = project.cluster.clock.now + after_s
    project.run_until(lambda: project.cluster.clock.now >= until_s)
    project.cluster.kill(project.host, with_host=with_host)
    until_s = project.cluster.clock.now + 2.0
    project.run_until(lambda: project.cluster.clock.now >= until_s)
    project.cluster.start(project.host)
    project.finish()


@pytest.mark.long
def test_a_take_over_outranks_the_data_of_an_earlier_deploy_only_by_choice():
    project = Project()
    deploy(project.cluster, shop(replace(DB, constraints=on(project.cluster.hosts[1]))), new_data=True)
    remove(project.cluster)
    assert f"add --use-data {project.host.name}" in refusal(project.cluster, project.spec, take_over=True)
    request(project.cluster, project.spec, take_over=True, use_data=[project.host.name])
    project.finish()


def test_a_take_over_is_refused_if_the_file_would_not_use_the_same_data():
    project = Project()
    other = replace(project.db, mounts=(replace(VOLUME, source="renamed"), RELATIVE))
    said = refusal(project.cluster, shop(other, WEB), take_over=True)
    assert "shop-db-1 has shop_data at /data, but the file has shop_renamed" in said
    said = refusal(project.cluster, shop(DB, WEB), take_over=True)
    assert "has /srv/shop/files at /files, but the file has nothing" in said


def test_a_take_over_is_refused_if_a_service_with_data_cannot_run_on_its_host():
    project = Project()
    elsewhere = replace(project.db, constraints=on(project.cluster.hosts[0]))
    assert "db has its data on" in refusal(project.cluster, shop(elsewhere, WEB), take_over=True)


def test_a_take_over_names_a_project_with_the_same_services():
    project = Project()
    project.compose.containers = [replace(each, project="old") for each in project.compose.containers]
    assert "if that is this application, add --name old" in refusal(project.cluster, project.spec, take_over=True)


def test_a_host_that_declines_foreign_resources_reports_no_container():
    project = Project()
    project.host.policy = Policy((ALL,))
    project.cluster.restart(project.host)
    project.cluster.run(10.0)
    said = refusal(project.cluster, project.spec, take_over=True)
    assert f"{project.host.name} (it declines foreign-resources) could not be asked" in said


@pytest.mark.long
def test_a_second_take_over_is_refused_while_both_exist():
    project = Project()
    request(project.cluster, project.spec, take_over=True)
    project.finish()
    project.compose.containers = [COMPOSE_DB]
    with pytest.raises(CommandError, match="Gary has already deployed it, and Compose runs shop-db-1") as raised:
        request(project.cluster, project.spec, take_over=True)
    assert raised.value.code is ErrorCode.CONFLICT
