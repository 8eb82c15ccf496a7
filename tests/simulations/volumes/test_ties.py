"""Services that need each other's host are placed, moved and failed over together."""

import json
import random

import pytest

from gary.compose import ComposeErrors
from gary.core.deployments.jobs.one_off_plans import place_of
from gary.core.deployments.updates.choose_settings import reason_to_stop_first
from gary.model.errors import CommandError
from gary.runtime.base import ContainerState
from gary.runtime.memory import Behaviour
from gary.spec.hooks import exclusive_hook
from simulations.content.image_builder import DeclaredImage
from tests.gary.spec.test_ties import AWAITED, HEAL, HOST, logs, mounts, ports, shop
from tests.simulations.replication.test_data_coverage import Shop, outcomes
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import soak

pytestmark = pytest.mark.long

LOG, LOGGED = ports("1514:514"), logs("syslog", "tcp://127.0.0.1:1514")
FAILOVER = {"replicate": {"every": "5s"}, "partition": "failover"}
PAGES = {
    "hook": {"web": mounts("site:/site", pre_start=[{"image": "job", "command": "fill"}], **HEAL)},
    "job": {
        "web": mounts("site:/site", depends_on={"fill": AWAITED}, **HEAL),
        "fill": mounts("site:/site", image="job", restart="no"),
    },
}


class Tied(Shop):
    """``runs``: the host and start time of each container of the image ``job``."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.runs = {}
        for host in self.cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=3.0, exit_code=0))

    def hosts(self):
        return {name for names in self.cluster.running().values() for name in names}

    def note_runs(self):
        for host in self.cluster.live():
            present = host.engine.present(self.cluster.clock.now)
            jobs = (c for c in present if c.state is not ContainerState.CREATED and self._is_job(host, c))
            self.runs |= {job.id: (host.name, job.started_at_s) for job in jobs}

    def run(self, seconds):
        self.cluster.run_until(self.note_runs, seconds, 1.0)

    def settles_on_one_host(self, but=None):
        def is_settled():
            self.note_runs()
            return len(self.hosts()) == 1 and but not in self.hosts()

        return self.cluster.run_until(is_settled, 90.0, 0.2) and self.becomes_whole() and is_settled()

    def _is_job(self, host, container):
        return host.data.requests[container.id].service.image == "job"

    def leave(self, how, service):
        old = self.host_of(service)
        if how == "loss":
            self.cluster.kill(old)
        elif how == "drain":
            self.cluster.post(old, "drain", {})
        elif how == "move":
            assert run_gary(self.cluster, old, "move", f"shop/{service}")[0] == 0
        else:
            old.engine.start_error = "the engine cannot start containers"
            for id in old.engine.living(self.cluster.clock.now):
                old.engine.crash(id, self.cluster.clock.now)
        assert self.settles_on_one_host(but=old.name)
        return self.host_of(service)


def on(host):
    return {"deploy": {"placement": {"constraints": [f"node.hostname == {host.name}"]}}}


@pytest.mark.parametrize(
    ("kind", "how"), [("hook", "drain"), ("job", "loss"), ("job", "fault"), soak("hook", "loss"), soak("job", "drain")]
)
def test_a_cache_is_filled_on_each_new_host_before_its_server_starts(kind, how):
    it = Tied()
    it.up(shop(**PAGES[kind]))
    assert it.settles_on_one_host()
    first, second = it.host_of("web"), it.leave(how, "web")
    assert sorted(name for name, _ in it.runs.values()) == sorted([first.name, second.name])
    (started_s,) = it.cluster.started().values()
    assert started_s >= dict(it.runs.values())[second.name] + 3.0


@pytest.mark.parametrize("how", ["move", soak("loss")])
def test_a_move_of_data_repeats_the_job_of_a_cache_but_no_migration(how):
    it = Tied()
    web = mounts("data:/data", "site:/site", depends_on={"fill": AWAITED, "migrate": AWAITED})
    settings = FAILOVER if how == "loss" else {}
    fill = mounts("site:/site", image="job", restart="no", **{"x-gary": {"exclude_data": ["site"]}})
    migrate = mounts("data:/data", image="job", restart="no")
    it.up(shop(web={**web, "x-gary": {"exclude_data": ["site"], **settings}}, fill=fill, migrate=migrate))
    assert it.settles_on_one_host()
    first, second = it.host_of("web"), it.leave(how, "web")
    assert sorted(name for name, _ in it.runs.values()) == sorted([first.name, first.name, second.name])


@pytest.mark.parametrize("how", ["loss", soak("drain")])
def test_stateless_services_leave_a_host_together_as_predicted(how):
    it = Tied()
    it.up(shop(log=LOG, web={**LOGGED, "deploy": {"replicas": 2}}, proxy=HOST))
    assert len(it.hosts()) == 1
    assert len({(row["outcome"], row["to"]) for row in map(it.prediction, ("log", "web", "proxy"))}) == 1
    it.leave(how, "web")


def test_a_service_waits_with_one_that_must_wait_for_its_host():
    it = Tied()
    it.up(shop(log={**LOG, "x-gary": {"partition": "hold"}}, web=LOGGED))
    assert it.prediction("web")["outcome"] == "stays_down"
    it.lose_host_of("web")
    assert not it.cluster.running()


def test_tied_services_fail_over_with_a_replicated_group():
    it = Tied()
    db = mounts("data:/data", **LOGGED, **{"x-gary": FAILOVER})
    spec = shop(db=db, log=mounts("/srv/log:/log", **LOG), web=mounts("site:/cache", **LOGGED, **HEAL), other=LOGGED)
    images = [
        DeclaredImage(name, "public", volumes=("/rows",) * (name == "other")) for name in ("db", "log", "web", "other")
    ]
    answer = it.up(spec, *images)
    assert outcomes(answer).items() >= {"db": "fails_over", "log": "fails_over", "web": "cache"}.items()
    assert it.up(spec, *images)["generation"] == 1
    old = it.host_of("db")
    it.leave("loss", "db")
    assert len(it.cluster.running()) == 4
    assert old.name in it.writers("db", "/data") & it.writers("log", "/log")
    assert not it.safely.violations


def test_a_service_that_cannot_start_on_a_host_takes_the_others_to_another():
    it = Tied()
    for host in it.cluster.hosts[:2]:
        host.engine.behave("db", Behaviour(refusal="the external volume is not on this host"))
    spec = shop(log=LOG, db={**LOGGED, "devices": ["/dev/ttyUSB0"]})
    it.cluster.deploy(it.cluster.hosts[0], spec)
    assert it.cluster.run_until(lambda: it.cluster.running().keys() == {"db/1", "log/1"}, 120.0)
    assert it.settles_on_one_host()


def test_a_failed_update_does_not_move_the_other_services():
    it = Tied()
    it.up(shop(log=LOG, web=LOGGED))
    before = it.cluster.running("log/1")
    for host in it.cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.5))
    it.cluster.deploy(it.cluster.hosts[0], shop(log=LOG, web={**LOGGED, "image": "bad"}))
    assert not it.cluster.run_until(lambda: it.cluster.running("log/1") != before, 60.0)
    assert "with its data" not in json.dumps(it.ask("status"))


def test_both_sides_of_a_partition_come_together_again():
    it = Tied()
    it.up(shop(**PAGES["job"], log=LOG, api=mounts("site:/site:ro", **LOGGED)))
    it.cluster.cut(it.host_of("web"))
    it.cluster.run(40.0)
    assert len(it.hosts()) == 2
    it.cluster.heal()
    assert it.settles_on_one_host()


def test_a_deploy_is_refused_if_ports_constraints_or_data_keep_tied_services_apart():
    it = Tied()
    one, two = it.cluster.hosts[:2]
    with pytest.raises(CommandError, match=r"no node matches the placement constraints.*db sends its logs to log"):
        it.up(shop(log={**LOG, **on(one)}, db={**LOGGED, **on(two)}))
    with pytest.raises(CommandError, match="db and log both publish port 1514/tcp"):
        it.up(shop(log=LOG, db={**LOGGED, **LOG}))
    log, db = mounts("site:/log", **LOG), mounts("data:/data")
    it.up(shop(log={**log, **on(one)}, db={**db, **on(two)}))
    it.up(shop(log=log, db=db))
    with pytest.raises(CommandError, match=f"db/1 has data on {two.name}, and log/1 has data on {one.name}") as refused:
        it.up(shop(log=log, db={**db, **LOGGED}))
    assert f"gary move shop/log/1 --to {two.name}" in refused.value.hint
    assert run_gary(it.cluster, one, "move", "shop/log/1", "--to", two.name)[0] == 0
    answer = it.up(shop(log=log, db={**db, **LOGGED}))
    reason = "db sends its logs to log on the host's loopback address"
    assert answer["together"] == [{"services": ["db", "log"], "reasons": [reason]}]


def test_a_one_off_container_runs_where_it_reaches_its_siblings():
    it = Tied()
    it.up(shop(log={**LOG, **on(it.cluster.hosts[1])}))
    (deployment,) = it.cluster.hosts[1].agent.deployments.values()
    tool = shop(tool=HOST).services[0]
    assert place_of(deployment.state, deployment.view(), tool).node == it.cluster.hosts[1].node


def test_a_running_service_follows_a_new_one_that_has_a_constraint():
    it = Tied()
    it.up(shop(log=LOG))
    other = next(host for host in it.cluster.hosts if host is not it.host_of("log"))
    it.up(shop(log=LOG, web={**LOGGED, **on(other)}))
    assert it.settles_on_one_host()
    assert it.hosts() == {other.name}


def test_a_deploy_that_adds_a_tie_takes_no_loopback_port_from_its_host():
    it, alone = Tied(), {"x-gary": {"colocate": False}}
    web, api = ports("127.0.0.1:80:80"), ports("127.0.0.1:81:80")
    one, two = it.cluster.hosts[:2]
    it.up(shop(web={**web, **alone, **on(one)}, api={**api, **on(two)}, a={**HOST, **alone, **on(two)}))
    with pytest.raises(CommandError, match=f"web/1 has loopback ports on {one.name}"):
        it.up(shop(web=web, api=api))
    it.up(shop(web=web, a=HOST))
    assert it.settles_on_one_host()
    assert it.hosts() == {one.name}


def test_the_status_says_that_a_replica_stays_with_its_data_only_if_it_has_written_some():
    it = Tied()
    for host in it.cluster.hosts:
        host.engine.behave("db", Behaviour(refusal="cannot connect to the log collector"))
    it.cluster.deploy(it.cluster.hosts[0], shop(log=LOG, db=mounts("data:/data", **LOGGED)))
    it.cluster.run(30.0)
    assert "its data" not in run_gary(it.cluster, it.cluster.hosts[0], "status", "shop")[1]
    it.lose_host_of("log")
    details = {row["slot"]: row["detail"] for row in it.ask("status")["missing"]}
    assert details["log/1"].endswith("because it must run with db/1")


def test_a_replica_that_cannot_join_the_others_keeps_running_and_is_reported():
    it = Tied()
    one, two = it.cluster.hosts[:2]
    it.up(shop(log={**LOG, **on(one)}, web=on(two)))
    it.cluster.post(one, "drain", {})
    it.cluster.deploy(two, shop(log={**LOG, **on(one), "x-gary": {"partition": "hold"}}, web=LOGGED))
    it.cluster.run(30.0)
    assert len(it.cluster.running()) == 2
    assert "the replicas that it is tied to are on" in run_gary(it.cluster, two, "status", "shop")[1]


@pytest.mark.parametrize("seed", [1, *map(soak, range(2, 11))])
def test_tied_services_are_together_after_any_faults(seed):
    it, rng = Tied(4, seed), random.Random(seed)
    cluster = it.cluster
    it.up(shop(**PAGES["job"], log=LOG, api=mounts("site:/site:ro", **LOGGED, deploy={"replicas": 2})))
    it.note_runs()
    for _ in range(6):
        host = rng.choice([host for host in cluster.hosts if host.name in it.hosts()] or cluster.hosts)
        fault = rng.choice([cluster.kill, cluster.cut, cluster.restart])
        fault(host)
        it.run(rng.uniform(5.0, 25.0))
        cluster.heal()
        if host.agent is None:
            cluster.start(host)
        it.run(rng.uniform(0.0, 10.0))
    it.run(20.0)
    assert it.settles_on_one_host()
    assert len(cluster.running()) == 4
    assert it.host_of("web").name in dict(it.runs.values())


IN_MEMORY = {
    "web": mounts("memory:/site", depends_on={"fill": AWAITED}),
    "fill": mounts("memory:/site", image="job", restart="no"),
    "proxy": mounts("memory:/site:ro"),
}


def test_the_users_of_a_volume_in_memory_fail_over_together_and_its_job_runs_again():
    it = Tied()
    answer = it.up(shop(**IN_MEMORY))
    assert (answer["warnings"], answer["host_loss"]) == ([], [])
    assert it.settles_on_one_host()
    first, second = it.host_of("web"), it.leave("loss", "web")
    assert it.cluster.running().keys() == {"web/1", "proxy/1"}
    assert sorted(name for name, _ in it.runs.values()) == sorted([first.name, second.name])


def test_two_containers_neither_overlap_on_a_volume_in_memory_nor_divide_it():
    spec = shop(web=mounts("memory:/site", pre_start=[{"command": "fill"}]))
    assert "must not write to memory" in reason_to_stop_first(None, spec, spec.service("web"))
    assert exclusive_hook(spec.service("web"))
    replicas = mounts("memory:/site", deploy={"replicas": 2})
    with pytest.raises(ComposeErrors, match="replicas on different hosts cannot share"):
        shop(web=replicas)
    assert shop(web=replicas | HEAL)


def test_a_volume_in_memory_does_not_make_anonymous_volumes_a_cache():
    assert outcomes(Tied().up(shop(db=mounts("memory:/run/db", "/rows")))) == {"db": "waits"}


@pytest.mark.parametrize("kind", ["job", soak("hook")])
def test_a_cache_that_returns_to_a_host_is_filled_again_and_not_said_to_be_empty(kind):
    it = Tied(2)
    it.up(shop(**PAGES[kind]))
    assert it.settles_on_one_host()
    first, second = it.host_of("web"), it.leave("loss", "web")
    it.cluster.start(first)
    it.run(20.0)
    assert "empty, or as it left them earlier" in it.prediction("web")["reason"]
    left_s = it.cluster.clock.now
    assert it.leave("loss", "web") is first is not second
    assert any(name == first.name and started_s > left_s for name, started_s in it.runs.values())


def test_a_deploy_does_not_say_that_a_cache_restarts_elsewhere_if_it_is_tied_to_lasting_data():
    job = mounts("site:/site", "data:/data", image="job", restart="no")
    answer = Tied().up(
        shop(web=mounts("site:/site", **HEAL), job=job, db=mounts("data:/data", **ports("127.0.0.1:1:1")))
    )
    assert outcomes(answer)["web"] == "waits"
    assert any(note.startswith("a drain or rebalance will not move db, job, web") for note in answer["notes"])


def test_the_status_says_how_to_start_a_replica_with_data_that_is_not_restarted():
    it = Tied()
    it.up(shop(db=mounts("data:/data", restart="no")))
    host = it.host_of("db")
    for id in host.engine.living(it.cluster.clock.now):
        host.engine.crash(id, it.cluster.clock.now)
    it.cluster.run(10.0)
    assert it.ask("status")["missing"][0]["detail"].endswith("with its data, run: gary restart shop/db")
    assert run_gary(it.cluster, host, "restart", "shop/db")[0] == 0
    assert it.cluster.running() == {"db/1": [host.name]}
