"""Which services must run on one host, and why."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose import ComposeErrors, load
from gary.migration.specs import migrated_spec
from gary.spec import Partition, decode, encode, fingerprint, to_json
from gary.spec.changes import scaled
from gary.spec.fillers import fillers
from gary.spec.replication_faults import replicated_groups
from gary.spec.stops import stopped
from gary.spec.tie_faults import tie_faults
from gary.spec.ties import groups_of, required_ties, sharing, ties

HEAL = {"x-gary": {"partition": "heal"}}
HOST = {"network_mode": "host"}
GATEWAY = {"extra_hosts": ["host.docker.internal:host-gateway"]}
AWAITED = {"condition": "service_completed_successfully"}
VOLUMES = {
    "data": {},
    "site": {},
    "memory": {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}},
    "nfs": {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/x"}},
}


def shop(top=None, **services):
    written = {name: {"image": name, **keys} for name, keys in services.items()}
    return load(None, {}, text=json.dumps({"name": "shop", "services": written, "volumes": VOLUMES, **(top or {})}))


def mounts(*volumes, **keys):
    return {"volumes": list(volumes), **keys}


def ports(*published):
    return {"ports": list(published)}


def logs(driver, address=None):
    return {"logging": {"driver": driver, "options": {f"{driver}-address": address} if address else {}}}


def part(subpath):
    return mounts({"type": "volume", "source": "site", "target": "/s", "volume": {"subpath": subpath}}, **HEAL)


TIED = [
    (mounts("site:/s", **HEAL), mounts("site:/s:ro"), "a and b share the volume site"),
    (mounts("memory:/s", **HEAL), mounts("memory:/s", **HEAL), "a and b share the volume memory"),
    (mounts("./out:/s", **HEAL), mounts("./out/site:/s:ro"), "a and b share ./out"),
    (mounts("/run/php:/s"), mounts("/var/run/php/fpm.sock:/s"), "a and b share /run/php"),
    (mounts("/tmp/x:/s"), mounts("/tmp/x:/s"), "a and b share /tmp/x"),
    (mounts("/var/log/nginx:/s"), mounts("/var/log:/s:ro"), "a and b share /var/log/nginx"),
    (mounts("/srv/shop/db:/s"), mounts("/srv:/s:ro"), "a and b share /srv/shop/db"),
    (mounts("/run/logs:/s"), logs("syslog", "unix:///run/logs/in"), "a and b share /run/logs"),
    (logs("syslog", "tcp://127.0.0.1:1514"), ports("127.0.0.1:1514:514"), "a sends its logs to b"),
    (logs("gelf", "udp://[::1]:12201"), HOST, "a sends its logs to b"),
    (logs("fluentd"), ports("24224:24224"), "a sends its logs to b"),
    ({"dns": "127.0.0.1"}, ports("53:53/udp"), "a sends DNS queries to b"),
    (HOST, ports("127.0.0.1:8080:80"), "a uses the host's network, where it can reach the ports of b"),
    (GATEWAY, ports("8080:80"), "a has a name for its host"),
    (GATEWAY, HOST, "a has a name for its host"),
    (ports("127.0.0.1:80:80"), ports("[::1]:81:80"), "a and b publish ports on the host's loopback address"),
    (ports("192.0.2.1:80:80"), ports("192.0.2.1:81:80"), "a and b publish ports on 192.0.2.1"),
    (HOST, HOST, "a and b share the host's network"),
    ({"pid": "host"}, {"pid": "host"}, "a and b share the host's processes"),
    ({"ipc": "host"}, {"ipc": "host"}, "a and b share the host's IPC namespace"),
]
SYSTEM = ("/etc/localtime", "/var/run/docker.sock", "/run/dbus", "/dev/dri", "/tmp/.X11-unix", "/", "/run/app.sock")
APART = [
    *((mounts(f"{path}:/s"), mounts(f"{path}:/s")) for path in SYSTEM),
    (mounts("/var/run:/s"), mounts("/var/run/docker.sock:/s")),
    (mounts("/srv/db:/s"), mounts("/:/s:ro")),
    (mounts("/tmp/x:/s:ro"), mounts("/tmp/x:/s:ro")),
    (mounts("/tmp/x:/s"), mounts("/tmp/xy:/s")),
    (mounts("./data:/s"), mounts(".:/s:ro")),
    (mounts("nfs:/s", **HEAL), mounts("nfs:/s", **HEAL)),
    (part("a"), part("b")),
    (mounts("/var/log/x:/s"), mounts("/var/log:/s:ro", deploy={"mode": "global"})),
    (logs("syslog", "tcp://127.0.0.1:1514"), ports("8080:80")),
    (logs("syslog", "tcp://logs.example.com:1514"), ports("1514:514")),
    (HOST, ports({"target": 80, "published": 80, "mode": "ingress"})),
    (GATEWAY, ports("127.0.0.1:8080:80")),
    (ports("80:80"), ports("81:80")),
    (ports("192.0.2.1:80:80"), ports("192.0.2.2:81:80")),
    ({"pid": "host"}, {"ipc": "host"}),
]


def migrated_without_ties(spec):
    return migrated_spec(to_json(spec))


@pytest.mark.parametrize(("a", "b", "reason"), TIED)
def test_services_that_could_reach_each_other_through_their_host_are_tied(a, b, reason):
    spec = shop(a=a, b=b, c={})
    assert sharing(spec) == dict.fromkeys("ab", frozenset("ab"))
    assert any(tie.reason.startswith(reason) for tie in ties(spec))


@pytest.mark.parametrize(("a", "b"), APART)
def test_what_no_service_writes_or_reaches_ties_nothing(a, b):
    assert sharing(shop(a=a, b=b)) == {}


def test_storage_that_is_the_same_everywhere_ties_nothing():
    top = {"x-gary": {"same_everywhere": ["/tmp/nfs"]}}
    assert sharing(shop(top, a=mounts("/tmp/nfs:/s"), b=mounts("/tmp/nfs/x:/s"))) == {}


def test_a_stopped_global_service_ties_nothing():
    assert sharing(stopped(shop(a={**HOST, "deploy": {"mode": "global"}}, b=ports("80:80")), ["a"])) == {}


def test_colocate_false_ends_all_ties_but_those_of_lasting_data():
    alone = {"x-gary": {"colocate": False}}
    assert sharing(shop(a={**HOST, **alone, "pre_start": [{"command": "x"}]}, b=ports("80:80"))) == {}
    assert sharing(shop(a=mounts("data:/s", **alone), b=mounts("data:/s:ro")))["a"] == {"a", "b"}


@given(st.lists(st.sampled_from([keys for row in (*TIED, *APART) for keys in row[:2]]), min_size=1, max_size=4))
def test_a_spec_keeps_its_ties_when_stored_and_a_migrated_one_gains_none(services):
    try:
        spec = shop(**{f"s{index}": keys for index, keys in enumerate(services)})
    except ComposeErrors:
        return
    assert decode(encode(spec)) == spec
    old = migrated_without_ties(spec)
    assert sharing(old) == groups_of(required_ties(spec))
    assert decode(encode(old)) == old
    assert list(map(fingerprint, old.services)) == list(map(fingerprint, spec.services))


@pytest.mark.parametrize(
    ("web", "words"),
    [
        ({**ports("80:80"), "deploy": {"replicas": 2}}, "only one can publish port 80"),
        ({"deploy": {"replicas": 2, "placement": {"max_replicas_per_node": 1}}}, "max_replicas_per_node"),
    ],
)
def test_a_conflict_is_refused_with_its_tie_and_the_way_out(web, words):
    web, log = {**web, **logs("syslog", "tcp://localhost:1514")}, ports("1514:514")
    with pytest.raises(ComposeErrors) as refused:
        shop(web=web, log=log)
    assert all(each in str(refused.value) for each in (words, "web sends its logs to log", "colocate: false"))
    shop(web={**web, "x-gary": {"colocate": False}}, log=log)


def test_scaling_can_cause_a_conflict():
    spec = shop(proxy=HOST, web=ports("80:80"))
    assert [fault.keys[1] for fault in tie_faults(scaled(spec, {"web": 2}), spec)] == ["web"]
    assert not list(tie_faults(scaled(spec, {"web": 2, "proxy": 2}), spec))


def test_a_job_that_fills_a_cache_has_no_home_and_is_awaited_on_each_host():
    spec = shop(fill=mounts("site:/s"), web=mounts("site:/s", depends_on={"fill": AWAITED}, **HEAL))
    assert spec.service("fill").partition is Partition.HEAL
    assert fillers(spec)["fill"] == {"web"}


@pytest.mark.parametrize(
    "job",
    [
        mounts("site:/s", "data:/data"),
        mounts("/run/db:/s", depends_on=["db"]),
        mounts("/var/log/shop:/s"),
        mounts("site:/s:ro"),
    ],
)
def test_a_migration_is_no_filler(job):
    web = mounts("site:/s", "/run/db:/db", "/var/log/shop:/log", depends_on={"job": AWAITED}, **HEAL)
    assert "job" not in fillers(shop(job=job, web=web, db=mounts("/run/db:/s")))


def test_tied_data_is_replicated_together_but_a_cache_stays_one():
    db = mounts("data:/d", "/run/db:/s", **{"x-gary": {"replicate": True, "partition": "failover"}})
    spec = shop(db=db, files=mounts("/srv/f:/f", "/run/db:/s"), web=mounts("site:/c", "/run/db:/s", **HEAL))
    settings = [(each.name, each.replicate is not None, each.partition) for each in spec.services]
    assert settings == [("db", True, "failover"), ("files", True, "failover"), ("web", False, "heal")]
    assert len(replicated_groups(migrated_spec(to_json(spec)))) == 2
