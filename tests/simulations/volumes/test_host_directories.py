"""A writable host directory is a service's data, wherever it is, unless it belongs to the system."""

import json

import pytest

from gary.compose import ComposeErrors, load
from gary.migration.specs import migrated_spec
from gary.model.errors import CommandError
from gary.spec import Partition, decode, encode, from_json, sources, to_json
from gary.spec.changes import scaled
from simulations.content.placeholders import filled
from tests.simulations.replication.test_data_coverage import Shop

MYSQL = "/usr/local/mysql"


def shop(**services):
    written = {name: keys if isinstance(keys, dict) else {"volumes": keys} for name, keys in services.items()}
    file = {"name": "shop", "services": {name: {"image": name, **keys} for name, keys in written.items()}}
    return filled(load(None, {}, text=json.dumps({**file, "volumes": {"data": {}}})))


@pytest.mark.parametrize("path", [MYSQL, "/etc/pihole", "/usr/share/elasticsearch/data", "/lib/app", "/usr/lib/unifi"])
def test_a_writable_directory_among_system_files_is_data(path):
    spec = shop(db=[f"{path}:/data"])
    assert (sources(spec.services[0]), spec.services[0].partition) == ((path,), Partition.HOLD)
    assert decode(encode(spec)) == from_json(to_json(spec)) == spec


@pytest.mark.parametrize(
    "path",
    [
        *("/", "/proc", "/sys/fs/cgroup", "/dev/dri", "/run/dbus", "/var/run/docker.sock", "/tmp/x", "/var/log/nginx"),
        *("/lib/modules", "/etc/localtime", "/etc", "/usr/bin/docker", "/etc/ssl/certs"),
    ],
)
def test_what_belongs_to_the_system_is_no_data(path):
    (service,) = shop(db=[f"{path}:/data"]).services
    assert (sources(service), service.partition) == ((), Partition.HEAL)


def test_a_directory_is_a_cache_only_if_the_file_says_so():
    cache = shop(db={"volumes": [f"{MYSQL}:/data"], "x-gary": {"partition": "heal"}})
    assert from_json(to_json(cache)).services[0].partition is Partition.HEAL
    spec = shop(db=[f"{MYSQL}:/data"])
    earlier = to_json(spec)
    del earlier["services"]["db"]["partition"]
    assert migrated_spec(earlier) == spec


@pytest.mark.long
def test_a_service_waits_for_the_host_with_its_directory():
    it = Shop()
    it.up(shop(db=[f"{MYSQL}:/data"]))
    for host in it.cluster.hosts:
        host.files.own.setdefault(MYSQL, "empty")
    it.lose_host_of("db")
    assert not it.cluster.running()


@pytest.mark.long
def test_a_deploy_does_not_choose_between_hosts_with_files_at_a_path():
    it = Shop()
    for host in it.cluster.hosts[1:]:
        host.files.own["/srv/db"] = f"tree:{host.name}"
    with pytest.raises(CommandError, match="several hosts have data of db"):
        it.up(shop(db=["/srv/db:/data"]))
    chosen = it.cluster.hosts[2]
    placement = {"placement": {"constraints": [f"node.hostname == {chosen.name}"]}}
    it.up(shop(db={"volumes": ["/srv/db:/data"], "deploy": placement}))
    assert it.host_of("db") is chosen


def uploads(replicas, **keys):
    return {"volumes": ["data:/uploads"], "deploy": {"replicas": replicas}, **keys}


def test_several_replicas_with_data_need_a_choice():
    with pytest.raises(ComposeErrors, match="the replicas of web write to data"):
        shop(web=uploads(3))
    for settings in ({"share_data": True}, {"share_data": False}, {"partition": "heal"}):
        shop(web=uploads(3, **{"x-gary": settings}))
    shop(web=uploads(3), worker=uploads(1))  # They all run with the one worker.


@pytest.mark.long
@pytest.mark.parametrize(("settings", "hosts"), [({}, 0), ({"share_data": True}, 1), ({"share_data": False}, 3)])
def test_scaling_a_service_with_data_needs_a_choice(settings, hosts):
    it = Shop()
    it.up(shop(web=uploads(1, **{"x-gary": settings})))
    if not hosts:
        with pytest.raises(CommandError, match="the replicas of web write to data"):
            it.ask("scale", services={"web": 3})
        assert it.ask("status")["generation"] == 1
        return
    it.ask("scale", services={"web": 4})
    it.cluster.run(15.0)
    running = it.cluster.running()
    assert (len(running), len({name for names in running.values() for name in names})) == (
        3 if hosts == 3 else 4,
        hosts,
    )


@pytest.mark.long
def test_replicas_from_before_the_choice_may_return_to_their_data():
    it = Shop()
    it.cluster.deploy(it.cluster.hosts[0], scaled(shop(web=uploads(1)), {"web": 2}))
    for count in (2, 0, 2):
        it.ask("scale", services={"web": count})
        assert it.cluster.run_until(lambda count=count: len(it.cluster.running()) == count, 20.0)
        it.cluster.run(3.0)
    with pytest.raises(CommandError, match="the replicas of web write to data"):
        it.ask("scale", services={"web": 3})
