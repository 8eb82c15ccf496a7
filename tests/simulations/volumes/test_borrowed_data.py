"""An application that mounts another one's volume or directory runs where its current data is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.host.host_policy import Policy
from gary.model.errors import CommandError
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Mount, MountType, Partition, RestartCondition, RestartPolicy, Service, Spec, to_json
from gary.spec.limits import CREATE_HOST_PATH
from simulations.faults.replication import OFTEN
from tests.simulations.support import asked, cluster_of, growth, is_whole

OWN = Mount(MountType.VOLUME, "certs", "/certs")
EXTERNAL = Mount(MountType.VOLUME, "", "/certs", read_only=True, external_name="front_certs")
NAMED = replace(EXTERNAL, source="theirs")
WRITTEN = replace(EXTERNAL, read_only=False)
PATH = Mount(MountType.BIND, "/srv/certs", "/certs", flags=(CREATE_HOST_PATH,))
INSIDE = replace(PATH, source="/srv/certs/mail", read_only=True)
SPOOL = Mount(MountType.VOLUME, "spool", "/spool")
long = pytest.mark.long


def front(mount=OWN, **more):
    return Spec("front", (Service("proxy", image="proxy", mounts=(mount,), **{"partition": Partition.HOLD, **more}),))


def mail(*mounts, **more):
    partition = Partition.HEAL if all(mount.read_only for mount in mounts) else Partition.HOLD
    return Spec("mail", (Service("smtp", image="smtp", mounts=mounts, **{"partition": partition, **more}),))


def on(host):
    return (Constraint("node.hostname", True, host.name),)


class World:
    def __init__(self, *specs, hosts=3):
        self.cluster = cluster_of(hosts, 1)
        for spec in specs:
            self.deploy(spec)

    def ask(self, operation, **arguments):
        name = arguments.get("app") or arguments["spec"]["name"]
        return list(asked(self.cluster, self.member(name), operation, arguments))[-1]

    def member(self, name):
        live = self.cluster.live()
        return next((h for h in live if any(each.name == name for each in h.agent.deployments.values())), live[0])

    def deploy(self, spec, **flags):
        answer = self.ask("deploy", spec=to_json(spec), **flags)
        self.cluster.run(3.0)
        self.wait(lambda: self.is_whole(spec.name))
        return answer

    def refusal(self, operation, **arguments):
        with pytest.raises(CommandError) as raised:
            self.ask(operation, **arguments)
        return f"{raised.value.message}; {raised.value.hint}"

    def wait(self, condition, limit_s=60.0):
        assert self.cluster.run_until(condition, limit_s, 0.25), self.cluster.running()

    def is_whole(self, name):
        return is_whole(self.cluster, self.member(name), name)

    def hosts(self, slot):
        return [host for host in self.cluster.live() if host.name in self.cluster.running().get(slot, ())]

    @property
    def home(self):
        return self.hosts("proxy/1")[0]

    def other(self, *used):
        return next(host for host in self.cluster.live() if host not in (*self.hosts("proxy/1"), *used))

    def move(self, target):
        self.ask("move", app="front", slot="proxy/1", to=target.name)
        self.wait(lambda: self.hosts("proxy/1") == [target] and self.is_whole("front"))

    def switch(self, operation):
        self.ask(operation, app="mail")
        self.wait(lambda: bool(self.hosts("smtp/1")) == (operation == "start"))
        self.cluster.run(2.0)

    def wait_together(self):
        self.wait(lambda: self.hosts("smtp/1") == self.hosts("proxy/1") != [] and self.is_whole("mail"))

    def starts(self, host):
        return sum(run.slot == "smtp/1" for run in host.data.runs.values())

    def problems(self):
        return {each["code"]: each["fix"] for each in self.ask("status", app="mail")["problems"]}


@pytest.mark.parametrize(
    ("own", "theirs"),
    [(OWN, EXTERNAL), *(pytest.param(*each, marks=long) for each in [(OWN, NAMED), (OWN, WRITTEN), (PATH, INSIDE)])],
    ids=["external", "named", "written", "directory"],
)
def test_a_stopped_user_starts_where_the_data_has_moved(own, theirs):
    world = World(front(own), mail(theirs))
    former = world.home
    assert world.hosts("smtp/1") == [former]
    world.switch("stop")
    world.move(world.other())
    world.switch("start")
    world.wait_together()
    assert world.starts(former) == 1


def test_a_script_that_repeats_take_over_gets_the_data_of_another_application_like_any_deploy():
    world = World(front())
    world.deploy(mail(constraints=on(world.other())))
    world.deploy(mail(EXTERNAL), take_over=True)
    world.wait_together()


@pytest.mark.parametrize(
    ("own", "theirs"), [(OWN, EXTERNAL), pytest.param(PATH, INSIDE, marks=long)], ids=["volume", "directory"]
)
def test_a_running_reader_follows_each_move_without_a_gap_and_is_then_idle(own, theirs):
    world = World(front(own), mail(theirs))
    for target in (world.other(), world.home):
        world.ask("move", app="front", slot="proxy/1", to=target.name)

        def has_followed(target=target):
            assert world.hosts("smtp/1")
            return world.hosts("smtp/1") == world.hosts("proxy/1") == [target]

        world.wait(has_followed, 30.0)
        world.cluster.run(5.0)
    assert growth(world.cluster, 70.0) == []


@pytest.mark.parametrize("theirs", [EXTERNAL, pytest.param(WRITTEN, marks=long)], ids=["read", "written"])
def test_a_new_user_starts_on_the_current_copy_and_is_refused_on_an_old_one(theirs):
    world = World(front())
    former = world.home
    world.move(world.other())
    refusal = world.refusal("deploy", spec=to_json(mail(theirs, constraints=on(former))))
    assert f"another application writes front_certs on {world.home.name}" in refusal
    assert "follow that application" in " ".join(world.deploy(mail(theirs))["notes"])
    assert world.hosts("smtp/1") == [world.home]
    assert not world.starts(former)


@long
@pytest.mark.parametrize("hosts", [3, 8])
def test_a_reader_waits_for_a_lost_host_and_follows_the_release_of_the_writer(hosts):
    world = World(front(), mail(NAMED), hosts=hosts)
    lost, target = world.home, world.other(*world.cluster.hosts[:-2])
    world.cluster.kill(lost)
    world.cluster.run(40.0)
    assert not world.hosts("smtp/1")
    world.ask("release", app="front", slot="proxy/1", to=target.name)
    world.wait_together()
    world.cluster.start(lost)
    world.cluster.run(30.0)
    assert world.hosts("smtp/1") == [target]
    assert world.starts(lost) == 1


@long
def test_a_stopped_reader_asks_before_it_starts_on_a_host_that_has_left_the_lender():
    world = World(replace(front(), resilience=1), mail(NAMED), hosts=4)
    former = world.home
    world.switch("stop")
    world.cluster.kill(former)
    world.cluster.run(20.0)
    world.cluster.start(former)
    world.wait(lambda: world.hosts("proxy/1") and world.is_whole("front"))
    for _ in range(2):
        world.move(world.other(former))
        world.cluster.run(20.0)
    world.switch("start")
    world.wait_together()
    assert world.starts(former) == 1


@long
@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.HEAL])
def test_a_running_writer_blocks_a_move_and_follows_a_release(partition):
    world = World(front(), mail(WRITTEN, partition=partition))
    assert world.hosts("smtp/1") == [world.home]
    assert "uses its data too" in world.refusal("move", app="front", slot="proxy/1")
    target = world.other()
    world.ask("release", app="front", slot="proxy/1", to=target.name)
    world.wait(lambda: world.hosts("proxy/1") == [target])
    world.wait_together()


@long
def test_a_scheduled_reader_runs_where_the_data_has_moved():
    world = World(front())
    for host in world.cluster.hosts:
        host.engine.behave("smtp", Behaviour(ends_after_s=1.0, exit_code=0))
    world.deploy(mail(EXTERNAL, schedule="* * * * *", is_job=True, restart=RestartPolicy(RestartCondition.NONE)))
    former, target = world.home, world.other()
    world.wait(lambda: world.starts(former), 70.0)
    world.cluster.run(3.0)
    world.move(target)
    world.wait(lambda: world.starts(target), 70.0)
    assert world.starts(former) == 1
    assert not world.problems()


@long
def test_a_finished_reader_is_no_problem_after_a_move():
    world = World(front())
    for host in world.cluster.hosts:
        host.engine.behave("smtp", Behaviour(ends_after_s=1.0, exit_code=0))
    world.deploy(mail(EXTERNAL, is_job=True, restart=RestartPolicy(RestartCondition.NONE)))
    world.move(world.other())
    world.cluster.run(20.0)
    assert sum(map(world.starts, world.cluster.hosts)) == 1
    assert world.is_whole("mail")


@long
def test_a_reader_starts_promptly_after_a_reboot_while_the_lender_is_stopped():
    world = World(front(), mail(EXTERNAL))
    home = world.home
    world.ask("stop", app="front")
    world.cluster.run(15.0)
    world.cluster.kill(home)
    world.cluster.run(5.0)
    world.cluster.start(home)
    world.wait(lambda: world.hosts("smtp/1") == [home], 20.0)


@long
def test_a_reader_follows_a_writer_that_fails_over_without_its_data():
    world = World(front(partition=Partition.HEAL), mail(NAMED))
    assert world.hosts("smtp/1") == [world.home]
    world.cluster.kill(world.home)
    world.wait_together()


def test_a_writer_that_is_deployed_second_joins_its_reader_and_takes_it_along():
    world = World(mail(NAMED))
    (reading,) = world.hosts("smtp/1")
    world.deploy(front())
    assert world.home is reading
    world.move(world.other())
    world.wait_together()


def test_a_move_is_refused_if_a_stopped_user_could_not_follow():
    world = World(front(), mail(EXTERNAL, SPOOL))
    world.switch("stop")
    refusal = world.refusal("move", app="front", slot="proxy/1")
    assert "the application mail also uses front_certs, and has other data on that host" in refusal
    assert "it runs where the application front has front_certs" in world.refusal("move", app="mail", slot="smtp/1")


@long
def test_a_move_is_refused_if_the_constraints_of_a_user_rule_out_the_target():
    world = World(front())
    world.deploy(mail(EXTERNAL, constraints=on(world.home)))
    target = world.other().name
    assert f"its constraints rule out {target}" in world.refusal("move", app="front", slot="proxy/1", to=target)


@long
def test_a_refusal_names_the_policy_that_keeps_a_user_from_the_data():
    world = World(front())
    home = world.home
    home.policy = Policy(("foreign-resources",))
    world.cluster.restart(home)
    world.cluster.run(10.0)
    with pytest.raises(CommandError, match=f"smtp cannot run on {home.name}: the node declines foreign-resources"):
        list(asked(world.cluster, world.other(), "deploy", {"spec": to_json(mail(EXTERNAL))}))


@long
def test_a_reader_that_cannot_follow_a_release_is_not_whole_until_it_can():
    world = World(front())
    world.deploy(mail(NAMED, constraints=on(world.home)))
    world.ask("release", app="front", slot="proxy/1", to=world.other().name)
    world.wait(lambda: "data_outdated" in world.problems())
    assert not world.is_whole("mail")
    world.deploy(mail(NAMED))
    world.wait_together()
    assert not world.problems()


@long
def test_a_released_writer_keeps_its_own_copy_and_is_not_whole_beside_the_lenders():
    world = World(front(), mail(replace(NAMED, read_only=False)))
    lost, target = world.home, world.other()
    world.cluster.kill(lost)
    world.cluster.run(20.0)
    world.ask("release", app="mail", slot="smtp/1", to=target.name)
    world.wait(lambda: world.hosts("smtp/1") == [target])
    world.cluster.start(lost)
    world.wait(lambda: "data_outdated" in world.problems(), 90.0)
    assert world.hosts("smtp/1") == [target]
    assert f"gary release mail/smtp/1 --to {lost.name}" in world.problems()["data_outdated"]
    world.ask("release", app="mail", slot="smtp/1", to=lost.name)
    world.wait_together()


@long
def test_a_user_moves_on_its_own_once_the_lender_is_removed():
    world = World(front(), mail(WRITTEN))
    target = world.other()
    world.ask("remove", app="front")
    world.cluster.run(10.0)
    world.ask("move", app="mail", slot="smtp/1", to=target.name)
    world.wait(lambda: world.hosts("smtp/1") == [target] and world.is_whole("mail"))


@long
def test_the_same_path_on_hosts_that_constraints_choose_is_separate_data():
    world = World()
    first, second, third = world.cluster.hosts
    world.deploy(front(PATH, constraints=on(first)))
    world.deploy(mail(PATH, constraints=on(second)))
    world.deploy(front(PATH))
    world.deploy(mail(PATH))
    world.move(third)
    world.cluster.run(10.0)
    assert world.hosts("smtp/1") == [second]
    assert world.is_whole("mail")


@long
def test_data_is_either_replicated_or_used_by_another_application():
    world = World(front(), mail(EXTERNAL))
    replicated = front(replicate=OFTEN)
    assert "would lose front_certs to replication" in world.refusal("deploy", spec=to_json(replicated))
    world.ask("remove", app="mail")
    world.cluster.run(10.0)
    world.deploy(replicated)
    assert "has front_certs in its replicated storage" in world.refusal("deploy", spec=to_json(mail(NAMED)))
