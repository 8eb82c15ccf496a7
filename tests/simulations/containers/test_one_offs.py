"""``gary run`` in a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.io.effects import ReadLogs
from gary.model.identity import is_one_off, service_of
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState
from gary.spec import Mount, MountType, Partition, Port, Service, Spec, to_json
from tests.simulations.backups.test_backups import SETTINGS
from tests.simulations.replicated import VOLUME, database
from tests.simulations.support import app, cluster_of

pytestmark = pytest.mark.long


class Run:
    """The client of one ``run`` command."""

    def __init__(self, cluster, host, service="web", **arguments):
        self.cluster, self.host = cluster, host
        self.number = cluster.post(host, "run", {"app": "shop", "service": service, **arguments})
        assert cluster.run_until(lambda: self.error or self.status.get("stage") == "created", 30.0), self.status

    @property
    def status(self):
        items = [reply.item for reply in self.host.replies[self.number] if reply.item]
        return items[-1] if items else {}

    @property
    def error(self):
        return next((str(reply.error) for reply in self.host.replies[self.number] if reply.error), "")

    @property
    def node(self):
        return self.cluster.host_of(self.status["node"])

    def start(self):
        assert not self.error
        self.cluster.answer(
            self.host, "start_run", {"app": "shop", "node": self.status["node"], "id": self.status["id"]}
        )
        assert self.cluster.run_until(lambda: self.status["stage"] in ("running", "exited"), 20.0), self.status
        return self

    def cancel(self):
        self.cluster.act(self.host, lambda agent, now: agent.cancel(self.number, now))

    @property
    def request(self):
        ((host, container),) = one_offs(self.cluster)
        return host.data.requests[container.id]


def one_offs(cluster):
    hosts = (host for host in cluster.hosts if host.agent is not None)
    return [(h, c) for h in hosts for c in h.engine.present(cluster.clock.now) if is_one_off(c.labels.slot)]


def deployed(spec, count=3):
    cluster = cluster_of(count, 1, has_private_networks=True)
    assert cluster.deploy(cluster.hosts[0], spec).error is None
    cluster.run(40.0)
    return cluster


def home_and_other(cluster):
    home = next(host for host in cluster.hosts if host.engine.present(cluster.clock.now))
    return home, next(host for host in cluster.hosts if host is not home and host.agent.deployments)


def document_size(host):
    (deployment,) = host.agent.deployments.values()
    return len(deployment.state.addresses), len(deployment.state.virtuals), len(deployment.state.specs)


def test_the_container_has_the_settings_of_its_service_but_no_ports_and_gets_no_traffic():
    spec = app(
        1, environment=(("A", "1"), ("B", "2")), ports=(Port(80, "tcp", 8080),), labels=(("traefik.enable", "true"),)
    )
    cluster = deployed(spec)
    run = Run(cluster, cluster.hosts[0], command=["migrate"], environment={"B": "3"}, user="app").start()
    service, (attachment,) = run.request.service, run.request.attachments
    assert (service.command, dict(service.environment), service.user) == (("migrate",), {"A": "1", "B": "3"}, "app")
    assert (service.image, service.ports, service.labels) == (spec.services[0].image, (), ())
    (network,) = run.node.private_network.applied.networks
    assert attachment.address not in [address for item in network.virtual for address in item.replicas]
    (client,) = (client for client in network.clients if client.address == attachment.address)
    assert "web" not in dict(client.names), "the service's name leads to its replicas, not to the container itself"


def test_nothing_runs_until_the_client_starts_it_and_a_repeated_start_runs_nothing_again():
    cluster = deployed(app(1))
    run = Run(cluster, cluster.hosts[0])
    cluster.run(30.0)
    ((host, container),) = one_offs(cluster)
    assert container.state is ContainerState.CREATED
    run.start()
    host.engine.crash(container.id, cluster.clock.now, 3)
    cluster.run(5.0)
    run.start()
    cluster.run(60.0)
    assert (run.status["exit_code"], [c.state for _, c in one_offs(cluster)]) == (3, [ContainerState.EXITED])


@pytest.mark.parametrize("fault", ["cancel", "relay dies", "agent restarts", "removed"])
def test_the_container_is_removed_and_runs_nowhere_again(fault):
    cluster = deployed(database(Partition.HOLD, None))
    home, other = home_and_other(cluster)
    run = Run(cluster, other).start()
    assert run.node is home
    if fault == "cancel":
        run.cancel()
    elif fault == "relay dies":
        cluster.kill(other)
    elif fault == "agent restarts":
        cluster.kill(home, with_host=False)
        cluster.start(home)
    else:
        cluster.answer(other, "remove", {"app": "shop"})
    assert cluster.run_until(lambda: not one_offs(cluster), 30.0)
    assert not cluster.run_until(lambda: bool(one_offs(cluster)), 60.0)
    assert bool(run.error) is (fault == "removed")
    assert bool(cluster.running()) is (fault != "removed")


@pytest.mark.parametrize("ending", ["exits", "is stopped", "agent restarts"])
def test_a_detached_container_outlasts_its_client_and_its_end_is_reported(ending):
    cluster = deployed(database(Partition.HOLD, None))
    home, other = home_and_other(cluster)
    run = Run(cluster, other, detach=True).start()
    name = service_of(run.status["slot"])
    run.cancel()
    cluster.run(60.0)
    ((_, container),) = one_offs(cluster)
    assert container.state is ContainerState.RUNNING
    assert cluster.command(other, "logs", {"app": "shop", "service": name}).error is None
    if ending == "exits":
        home.engine.crash(container.id, cluster.clock.now, 3)
    elif ending == "is stopped":
        cluster.answer(other, "end_run", {"app": "shop", "name": name})
    else:
        cluster.restart(home)
    assert cluster.run_until(lambda: not one_offs(cluster), 30.0)
    said = {"exits": "exited with code 3", "is stopped": "stopped by an operator"}.get(ending, "agent was restarted")
    assert [event.slot for event in home.agent.events if said in event.message] == [run.status["slot"]]
    kept = cluster.operator(other).command(ops.LOGS, {"app": "shop", "service": name, "previous": True})
    assert any(said in item.get("reason", "") for item in kept) is (ending != "agent restarts")
    assert "--previous" in str(cluster.command(other, "logs", {"app": "shop", "service": name}).error)
    assert cluster.answer(other, "status", {"app": "shop"})["state"] == "whole"
    assert not home.agent.here.tasks.running


def test_a_detached_container_that_was_never_started_ends_with_its_client():
    cluster = deployed(app(1))
    Run(cluster, cluster.hosts[0], detach=True).cancel()
    assert cluster.run_until(lambda: not one_offs(cluster), 30.0)


def test_many_runs_do_not_grow_the_document():
    cluster, sizes = deployed(app(1)), set()
    for _ in range(5):
        run = Run(cluster, cluster.hosts[0]).start()
        run.cancel()
        cluster.run(15.0)
        sizes.add(document_size(run.node))
    assert len(sizes) == 1


@pytest.mark.parametrize("spec", [database(Partition.HOLD, None), database()], ids=["plain", "replicated"])
def test_a_stopped_service_runs_at_the_home_of_its_data_and_a_move_is_refused_meanwhile(spec):
    cluster = deployed(spec)
    home, other = home_and_other(cluster)
    cluster.answer(other, "stop", {"app": "shop"})
    cluster.run(600.0)
    run = Run(cluster, other).start()
    assert run.node is home
    assert (run.request.replicated is None) is (spec.services[0].replicate is None)
    cluster.answer(other, "start", {"app": "shop"})
    cluster.run(20.0)

    def move():
        return cluster.command(other, "move", {"app": "shop", "slot": "web/1", "to": other.name}).error

    assert cluster.run_until(lambda: "web-run1" in str(move()), 10.0, 1.0)
    run.cancel()
    cluster.run(15.0)
    assert move() is None


def test_a_backup_waits_for_a_run_and_a_run_is_refused_during_the_backup():
    cluster = deployed(replace(database(Partition.HOLD, None), backup=SETTINGS))
    home, other = home_and_other(cluster)
    run = Run(cluster, other).start()
    cluster.post(home, "backup", {"app": "shop"})
    cluster.run(60.0)
    assert cluster.answer(home, "status", {"app": "shop"})["backup"]["last"] is None
    assert "a backup is reading its data" in Run(cluster, other).error
    run.cancel()
    cluster.run(60.0)
    assert cluster.answer(home, "status", {"app": "shop"})["backup"]["last"] is not None


def test_a_snapshot_is_restored_only_after_a_run_has_ended():
    cluster = deployed(database())
    _, other = home_and_other(cluster)
    run = Run(cluster, other).start()
    snapshot = cluster.answer(other, "snapshots", {"app": "shop", "slot": "web/1"})["snapshots"][0]["id"]

    def restore():
        return cluster.command(other, "restore_snapshot", {"app": "shop", "slot": "web/1", "id": snapshot}).error

    assert "web-run1" in str(restore())
    run.cancel()
    cluster.run(15.0)
    assert restore() is None


def test_the_output_of_a_run_is_not_in_the_applications_logs():
    cluster = deployed(app(1))
    run = Run(cluster, cluster.hosts[0]).start()
    ((host, container),) = one_offs(cluster)
    reads = []
    cluster.act(host, lambda agent, now: reads.extend(agent.command(10**6, "logs", {"app": "shop"}, now)) or [])
    read = [effect.container_id for effect in reads if isinstance(effect, ReadLogs)]
    assert (len(read), container.id in read, run.error) == (1, False, "")


def test_a_run_is_refused_while_the_home_is_down():
    cluster = deployed(database(Partition.HOLD, None))
    home, other = home_and_other(cluster)
    cluster.kill(home)
    cluster.run(30.0)
    assert f"it must run on {home.name}, which is down" in Run(cluster, other).error


def test_the_fence_cuts_off_the_container_before_another_host_takes_over():
    cluster = deployed(database())
    home, _ = home_and_other(cluster)
    run = Run(cluster, home).start()
    ((_, container),) = one_offs(cluster)
    cluster.run(30.0)
    assert cluster.clock.now < home.fenced_from_s(container.id)
    cluster.cut(home)
    cluster.pause(home)
    others = [host for host in cluster.hosts if host is not home]
    assert cluster.run_until(lambda: any(host.engine.present(cluster.clock.now) for host in others), 60.0)
    assert home.fenced_from_s(container.id) < cluster.clock.now
    cluster.resume(home)
    assert cluster.run_until(lambda: not one_offs(cluster), 30.0)
    assert "it uses the data of web/1" in run.error


def test_a_service_that_is_not_deployed_runs_where_the_data_is_and_stays_out_of_the_document():
    cluster = deployed(database())
    home, other = home_and_other(cluster)
    reports = Mount(MountType.VOLUME, "reports", "/reports")
    tool = Service("tool", "registry.example/tool:1", mounts=(replace(VOLUME, read_only=True), reports))
    assert "no such service 'tool'" in Run(cluster, other, "tool").error
    run = Run(cluster, other, "tool", spec=to_json(Spec("shop", (replace(tool, networks=("default", "own")),)))).start()
    assert (run.node, len(run.request.attachments), run.request.replicated is None) == (home, 2, False)
    status = cluster.answer(other, "status", {"app": "shop"})
    assert (status["generation"], [service["name"] for service in status["services"]]) == (1, ["web"])
    assert status["one_offs"] == [{"name": "tool-run1", "node": home.name}]


def test_a_run_with_the_data_of_a_stopped_member_is_fenced_and_keeps_its_group_from_moving():
    (web,) = database().services
    db = replace(web, name="db", image="db", mounts=(Mount(MountType.VOLUME, "tables", "/tables"),))
    cluster = deployed(Spec("shop", (web, db)))
    home, other = home_and_other(cluster)
    cluster.answer(home, "stop", {"app": "shop", "services": ["db"]})
    cluster.run(5.0)
    Run(cluster, home, "db").start()
    ((_, container),) = one_offs(cluster)
    assert cluster.clock.now < home.fenced_from_s(container.id) < cluster.clock.now + 30.0
    assert "db-run1" in str(cluster.command(other, "move", {"app": "shop", "slot": "web", "to": other.name}).error)
