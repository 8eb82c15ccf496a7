"""A backup that is restored under another name has the original's data, and leaves the original alone."""

import io
from dataclasses import replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.protocol import operations as ops
from gary.spec import Mount, MountType, Port, Replicate, RestartCondition, RestartPolicy, Service, Spec, to_json
from gary.spec.domains import domain_labels
from tests.simulations.backups.test_backups import DB, DUMPING, VOLUME, WEB, Site, shop
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import deployed, is_whole

pytestmark = pytest.mark.long

NAME = "staging"
SITE = replace(WEB, labels=tuple(sorted(domain_labels(["shop.example.com"], 80).items())), ports=(Port(80, host=80),))
MAILER = Service("mailer", image="web", schedule="* * * * *", restart=RestartPolicy(RestartCondition.NONE))


class Scene(Site):
    def __init__(self, *services, cluster=None):
        super().__init__(shop(*services, schedule="0 3 * * *"), hosts=2, cluster=cluster, has_private_networks=True)
        self.saved = self.data("db/1")
        self.backup()
        self.original, self.snapshots = self.state, dict(self.repository.snapshots)
        self.starts.clear()

    def gary(self, *arguments):
        code, output = run_gary(self.cluster, self.member, *arguments, errors=(errors := io.StringIO()))
        return code, output + errors.getvalue()

    def duplicate(self, *options):
        code, output = self.gary("restore", "shop", "--name", NAME, "--yes", *options)
        assert code == 0, output
        return output

    def held(self, name):
        found = ((host, each) for host in self.cluster.live() for each in host.agent.deployments.values())
        return next(((host, each.state) for host, each in found if each.name == name), None)

    def on_duplicate(self, operation, **arguments):
        return self.cluster.answer(self.held(NAME)[0], operation, {"app": NAME, **arguments})

    def refusal(self, operation, **arguments):
        return str(self.cluster.command(self.held(NAME)[0], operation, {"app": NAME, **arguments}).error)

    def deploy(self, *services):
        deployed(self.cluster, self.held(NAME)[0], Spec(NAME, services))
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.held(NAME)[0], NAME), 90.0, 0.5)

    def assert_original_is_untouched(self):
        state = self.held("shop")[1]
        assert (state.effective, state.restores) == (self.original.effective, self.original.restores)
        assert self.repository.snapshots == self.snapshots


def test_a_duplicate_starts_on_the_data_makes_no_backups_and_keeps_its_data_in_a_deploy():
    it = Scene(DB, MAILER, SITE)
    it.duplicate("--dry-run")
    assert it.held(NAME) is None
    assert f"gary deploy FILE --name {NAME}" in it.duplicate()
    assert [start for start in it.starts if start[0] == "db/1"] == [("db/1", it.saved)]
    it.cluster.run(70.0)
    status, state = it.on_duplicate("status"), it.held(NAME)[1]
    assert (status["state"], "backup" in status) == ("whole", False)
    assert {promise.slot for promise in state.promises} == {"db/1", "web/1"}
    assert "has no backup settings" in it.refusal("backup")

    job = it.cluster.operator(it.held(NAME)[0], KeyPair(b"k" * 32), key_socket=True)
    it.on_duplicate("grant_role", operator=job.credential(NAME), role="deploy")
    assert list(job.command(ops.DEPLOY, {"spec": to_json(Spec(NAME, (DB, WEB))), "dry_run": True}))

    it.starts.clear()
    it.deploy(DB, WEB)
    assert dict(it.starts)["db/1"][: len(it.saved)] == it.saved
    assert (it.held(NAME)[1].spec.backup, it.held(NAME)[1].original) == (None, "")
    it.assert_original_is_untouched()


@pytest.mark.soak
@pytest.mark.parametrize("mount", [Mount(MountType.BIND, "/srv/db", "/data"), replace(VOLUME, external_name="live")])
def test_a_deploy_cannot_turn_a_duplicate_to_the_data_of_its_original(mount):
    it = Scene(db := replace(DB, mounts=(mount,)))
    it.duplicate()
    assert "the live data of shop" in it.refusal("deploy", spec=to_json(Spec(NAME, (db,))))
    it.deploy(replace(db, mounts=it.held(NAME)[1].services["db"].mounts))
    assert it.starts[-1][1][: len(it.saved)] == it.saved
    assert "the live data of shop" in it.refusal("deploy", spec=to_json(Spec(NAME, (db,))))
    own, reader = it.held(NAME)[1].services["db"], replace(WEB, mounts=(replace(mount, read_only=True),))
    it.deploy(own, reader)
    writer = replace(reader, mounts=(mount,))
    assert "the live data of shop" in it.refusal("deploy", spec=to_json(Spec(NAME, (own, writer))))


@pytest.mark.soak
def test_a_second_restore_refreshes_a_replicated_duplicate():
    replicated = replace(DB, replicate=Replicate())
    it = Scene(DB, WEB)
    it.duplicate()
    it.deploy(replicated, WEB)
    it.starts.clear()
    assert "previous data" in it.duplicate()
    assert dict(it.starts)["db/1"] == it.saved
    it.on_duplicate("rollback")
    assert it.held(NAME)[1].spec.backup is None
    it.assert_original_is_untouched()


@pytest.mark.soak
def test_a_duplicate_of_a_replicated_database_gets_its_dump():
    it = Scene(replace(DUMPING, replicate=Replicate()), WEB)
    it.duplicate()
    assert len(it.store.loads) == 1
    it.assert_original_is_untouched()


@pytest.mark.soak
def test_a_restore_that_has_begun_finishes_without_its_command_and_refuses_a_deploy():
    it = Scene(DB, WEB)
    it.duplicate("--detach")
    assert "is not finished" in it.refusal("deploy", spec=to_json(Spec(NAME, (DB,))))
    for host in it.cluster.hosts:
        it.cluster.restart(host)
    it.cluster.run(60.0)
    assert it.on_duplicate("status")["restore"]["waiting"] == []


def test_the_original_and_an_application_with_backups_are_refused():
    it = Scene(DB, WEB)
    deployed(it.cluster, it.member, replace(shop(), name="blog"))
    assert it.gary("restore", "shop", "--name", "shop", "--yes")[0] == 2
    assert "has backups of its own" in it.gary("restore", "shop", "--name", "blog", "--yes")[1]
    assert (it.held(NAME), it.held("blog")[1].spec.restore) == (None, None)


def test_an_unrelated_application_and_its_leftover_data_are_refused_but_a_duplicate_is_refreshed():
    it = Scene(DB)
    deployed(it.cluster, it.member, Spec(NAME, (DB,)))
    assert it.cluster.run_until(lambda: is_whole(it.cluster, it.member, NAME), 90.0, 0.5)

    def assert_refused(cause):
        for option in ("--dry-run", "--yes"):
            code, output = it.gary("restore", "shop", "--name", NAME, "--replace", option)
            assert (code, cause in output, f"gary remove {NAME} --volumes" in output) == (5, True, True), output

    assert_refused("is not a duplicate of shop")
    assert it.held(NAME)[1].spec.restore is None
    it.on_duplicate("remove")
    it.cluster.run(10.0)
    assert_refused("has left data on")
    assert it.gary("remove", NAME, "--volumes", "--yes")[0] == 0
    it.cluster.hosts[1].data.contents["blog_data"] = it.saved
    assert "has left data on" in it.gary("restore", "shop", "--name", "blog", "--yes")[1]
    it.duplicate()
    it.deploy(DB)
    it.duplicate("--dry-run")
    assert "previous data" in it.duplicate()
