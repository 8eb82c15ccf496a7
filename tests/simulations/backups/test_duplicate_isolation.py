"""The original's settings in a duplicate never run with a way out, whatever path leads to them."""

from dataclasses import replace

import pytest

from gary.runtime.base import ContainerState
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Network, Order, Service, Spec, Update, to_json
from gary.spec.domains import domain_labels
from tests.simulations.backups.test_backups import DB, SETTINGS, WEB
from tests.simulations.backups.test_duplicates import NAME, Scene
from tests.simulations.support import deployed, is_whole, soak

pytestmark = pytest.mark.long

PRODUCTION = (("SMTP_HOST", "mail.example.com"),)
WORKER = Service("worker", image="web", replicas=2)
SIDECAR = Service("sidecar", image="web", network_of="web")
PROXY = Network("proxy", external_name="proxy")
SITE = replace(WEB, labels=tuple(sorted(domain_labels(["staging.example.com"], 80).items())))
CRASHING = replace(SITE, image="crashing", networks=("default", "proxy"))


class Copy(Scene):
    """``shop`` has the environment ``PRODUCTION``, and so has its duplicate. ``leaks`` is judged on the hosts."""

    def __init__(self, *services):
        super().__init__(*(replace(each, environment=PRODUCTION) for each in services or (DB, WEB, WORKER)))
        self.leaks, self.requests = set(), {}
        for host in self.cluster.hosts:
            host.engine.behave("crashing", Behaviour(ends_after_s=1.0))
            host.timing.stop_s = (3.0, 3.0)
        self.cluster.driver.watch_starts(self._keep_request)
        self.duplicate()
        assert self.with_production()

    def _keep_request(self, host, request):
        self.requests[host.name, request.name] = request

    def _running(self, host):
        present = host.engine.present(self.cluster.clock.now)
        found = {c.id: self.requests.get((host.name, c.name)) for c in present if c.state is ContainerState.RUNNING}
        return {id: request for id, request in found.items() if request and request.application == NAME}

    def with_production(self):
        running = (request for host in self.cluster.hosts for request in self._running(host).values())
        return sorted(each.labels.slot for each in running if each.service.environment == PRODUCTION)

    def _look(self):
        for host in self.cluster.hosts:
            running, networks = self._running(host), host.private_network.applied.networks
            closed = {each.id for each in networks if each.is_internal and each.is_isolated}
            for request in (each for each in running.values() if each.service.environment == PRODUCTION):
                owner = running.get(request.service.network_mode.removeprefix("container:"), request)
                if not all(each.is_internal and each.network in closed for each in owner.attachments):
                    self.leaks.add(request.labels.slot)

    def watch(self, seconds):
        self.cluster.run_until(self._look, seconds, 0.1)
        assert self.leaks == set()

    def stage(self, *services, **settings):
        networks = (PROXY,) if any("proxy" in each.networks for each in services) else ()
        deployed(self.cluster, self.held(NAME)[0], Spec(NAME, services, networks=networks, **settings))

    @property
    def is_whole(self):
        return is_whole(self.cluster, self.held(NAME)[0], NAME)


@pytest.mark.parametrize(
    "update",
    [
        Update(failure_action=FailureAction.ROLLBACK),
        soak(Update(failure_action=FailureAction.PAUSE)),
        soak(Update(Order.START_FIRST, failure_action=FailureAction.ROLLBACK)),
    ],
)
def test_a_failed_first_deploy_leaves_nothing_of_the_original_and_a_rollback_isolates_it_again(update):
    it = Copy()
    it.stage(DB, replace(CRASHING, update=update), replace(WORKER, image="crashing", update=update), backup=SETTINGS)
    it.watch(40.0)
    assert (it.with_production(), it.is_whole) == ([], False)
    rows = {row["service"]: row for row in it.on_duplicate("status")["updates"]}
    assert rows["web"]["state"] == "paused"
    assert ("only in isolation" in rows["web"]["reason"]) == (update.failure_action is FailureAction.ROLLBACK)
    it.on_duplicate("rollback")
    it.watch(40.0)
    assert (it.with_production(), it.is_whole) == (["db/1", "web/1", "worker/1", "worker/2"], True)
    assert it.held(NAME)[1].spec.backup is None


def test_a_deploy_of_some_services_and_a_run_from_a_file_are_refused():
    it = Copy()
    own = replace(WORKER, networks=("own",))
    spec = to_json(Spec(NAME, (own,)))
    for given in (spec, to_json(Spec(NAME, (WORKER,)))):
        refusal = it.refusal("deploy", spec=given, services=["worker"])
        assert ("an isolated copy of shop" in refusal, "add --service" in refusal) == (True, False)
    assert "an isolated copy of shop" in it.refusal("run", spec=spec, service="worker")


@pytest.mark.soak
def test_a_service_that_the_file_drops_and_a_one_off_stay_isolated_until_they_have_stopped():
    it = Copy(DB, WEB, replace(WORKER, networks=("jobs",)))
    host = it.held(NAME)[0]
    replies = host.replies[it.cluster.post(host, "run", {"app": NAME, "service": "web"})]
    assert it.cluster.run_until(lambda: replies and replies[-1].item.get("stage") == "created", 20.0)
    it.on_duplicate("start_run", node=replies[-1].item["node"], id=replies[-1].item["id"])
    it.watch(3.0)
    assert len(it.with_production()) == 5
    it.stage(DB, WEB)
    it.watch(40.0)
    assert (it.with_production(), it.is_whole) == ([], True)


@pytest.mark.soak
@pytest.mark.parametrize("fault", ["cut", "kill"])
def test_a_host_that_has_missed_the_deploy_does_not_run_the_original_settings_with_its_networks(fault):
    it = Copy()
    away = next(host for host in it.cluster.hosts if host is not it.held(NAME)[0])
    getattr(it.cluster, fault)(away)
    it.cluster.run(20.0)
    it.stage(DB, WEB, WORKER)
    it.cluster.run(10.0)
    it.cluster.heal() if fault == "cut" else it.cluster.start(away)
    it.watch(60.0)
    assert (it.with_production(), it.is_whole) == ([], True)


@pytest.mark.soak
def test_a_restart_and_a_refresh_keep_a_sidecar_out_of_the_network_of_a_deployed_container():
    it = Copy(DB, SIDECAR, WEB)
    it.on_duplicate("restart")
    it.watch(20.0)
    it.stage(DB, SIDECAR, replace(WEB, networks=("front",)))
    it.watch(30.0)
    it.duplicate("--detach")
    it.watch(60.0)
    assert (it.with_production(), it.is_whole) == (["db/1", "sidecar/1", "web/1"], True)
