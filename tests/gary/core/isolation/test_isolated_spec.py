"""What the spec of a drill keeps of its original."""

from dataclasses import fields, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.volumes.mount_places import place_of
from gary.core.host.host_policy import host_use
from gary.core.isolation.isolated_spec import KEPT, LeftOut, isolate
from gary.spec import Constraint, Mount, MountType, Network, Partition, Payload, Service, Spec, decode, encode
from gary.spec.drills import Drill, drill_name
from gary.spec.host_data import written_data
from gary.spec.isolation import is_isolated, owns, path_prefix
from gary.spec.limits import NAME
from tests.gary.spec.test_codec import EVERY_FIELD

DRILL = Drill("shop", "ab" * 16, "0123abcd", "ff")
REWRITTEN = {
    *("constraints", "replicas", "is_job", "partition", "mounts", "include_data", "files", "networks", "links"),
    *("depends_on", "labels", "service_labels", "log_driver", "log_options", "security_opt", "sysctls", "settings"),
    *("resources", "is_isolated"),
}
RESET = {
    *("is_at_most_once", "data_defaults", "ipv6_addresses"),
    *("ports", "expose", "ingress", "entries", "addresses", "dns", "routing_labels", "floating_addresses"),
    *("address_claim", "schedule", "timezone", "replicate", "group", "same_everywhere", "exclude_data", "mode"),
    *("spread", "replicas_per_node_max", "runtime", "privileged", "devices", "device_requests", "device_cgroup_rules"),
    *("code", "unread", "is_confined", "approved_volumes"),
}


def bind(source, target="/data", **more):
    return Mount(MountType.BIND, source, target, **more)


def volume(source, **more):
    return Mount(MountType.VOLUME, source, "/data", **more)


def service(name, *mounts, **more):
    return Service(name, "img", mounts=mounts, partition=Partition.HOLD, **more)


def isolated(*services):
    return isolate(Spec("shop", services), DRILL.name, DRILL)


MOUNTS = [
    *map(bind, ("/srv", "/srv/db", "/srv/db/wal", "/etc/ssl", "/tmp", "/dev/null", "/srv/../run/docker.sock")),
    bind(f"{path_prefix(DRILL)}x/../../shop/data"),
    bind("/projects/shop/conf", beside="conf", payload=Payload.of(b"tar"), flags=("rshared",)),
    *(volume(""), volume("data"), volume("", external_name="blog_data"), volume("old", external_name="shop_old")),
    volume(f"{DRILL.token}-data", external_name="shop_data"),
    volume("nfs", options=(("type", "nfs"),)),
    volume("plugin", driver="rclone"),
    volume("bound", options=(("device", "/srv/db"), ("o", "bind")), subpath="../x"),
]


@st.composite
def services(draw, name):
    taken = draw(st.sets(st.sampled_from([field.name for field in fields(Service)]), max_size=12))
    mounts = draw(st.lists(st.sampled_from(MOUNTS), max_size=3))
    targets = st.sampled_from([(), ("/0",), ("/1",)])
    return replace(
        Service(**{"image": "img", **{field: getattr(EVERY_FIELD, field) for field in taken}, "name": name}),
        mounts=tuple(replace(m, target=f"/{i}", read_only=draw(st.booleans())) for i, m in enumerate(mounts)),
        replicas=draw(st.integers(0, 3)),
        partition=draw(st.sampled_from(Partition)),
        include_data=draw(targets),
        exclude_data=draw(targets),
    )


def test_each_field_has_a_decision():
    assert sorted([*KEPT, *REWRITTEN, *RESET]) == sorted(field.name for field in fields(Service))


@given(st.tuples(services("db"), services("db-2"), services("vpn")))
def test_an_isolated_spec_reaches_nothing_of_others_and_stays_as_it_is(original):
    networks = Network("back", subnet="172.20.0.0/24"), Network("front", external_name="proxy", key="key")
    spec = isolate(Spec("shop", original, networks=networks), DRILL.name, DRILL).spec
    stored = decode(encode(spec))
    assert isolate(stored, DRILL.name, DRILL).spec == stored
    assert (len(stored.services), stored.drill) == (len(spec.services), DRILL)
    assert is_isolated(stored) or not stored.services
    for each in spec.services:
        assert [name for name in RESET if getattr(each, name) != getattr(Service(""), name)] == []
        assert (each.constraints, each.labels) == ((Constraint("node.id", True, DRILL.node),), ())
        assert each.networks
        assert {Network(name, internal=True) for name in each.networks} <= set(spec.networks)
        use = host_use(replace(each, image=""))
        assert (use.access, use.resources) == ((), ())
        for mount in each.mounts:
            name = place_of(spec.name, mount)[1]
            is_read = mount.type is MountType.BIND and mount.read_only and mount not in written_data(each)
            assert not name or owns(DRILL, name) or (is_read and not name.endswith(".sock"))
            assert "rshared" not in mount.flags


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        ({"network_mode": "host"}, "it needs access to its host (network_mode: host)"),
        ({"cap_add": ("SYS_TIME",)}, "it needs access to its host (capability:SYS_TIME)"),
        ({"mounts": (volume("data"), bind("/run/dbus", "/bus", read_only=True))}, "it mounts /run/dbus of the host"),
    ],
)
def test_a_service_that_needs_its_host_is_left_out_with_its_sidecar(more, reason):
    found = isolated(replace(service("db", volume("data")), **more), service("side", network_of="db"), service("web"))
    sidecar = LeftOut("side", "it uses the network of db, which is left out", False)
    assert found.left_out == (LeftOut("db", reason, True), sidecar)
    assert (found.slot("db/1"), found.slot("web/1")) == ("", "web/1")


def test_paths_keep_their_nesting_and_are_the_same_from_every_checkout():
    def paths(project):
        writer = service("db", bind(f"{project}/data", beside="data"))
        reader = service("web", bind(f"{project}/data/files", read_only=True))
        return [each.mounts[0].source for each in isolated(writer, reader).spec.services]

    outer, _ = paths("/projects/ann")
    assert paths("/projects/bob") == [outer, f"{outer}/files"]


def test_replicas_with_data_keep_their_own_data_and_names():
    db = service("db", volume("data"), replicas=2, hostname="node{{.Task.Slot}}")
    found = isolated(db, service("side", volume("data", read_only=True), replicas=2, network_of="db"))
    first, second, _, side = found.spec.services
    assert first.mounts[0].source != second.mounts[0].source == side.mounts[0].source
    assert (found.slot("db/2"), second.hostname, side.network_of) == ("db-2/1", "node2", "db-2")
    assert {alias.name for alias in second.aliases} == {"db.2", "shop-db-2", "node2"}
    assert isolated(replace(db, share_data=True)).slot("db/2") == "db/2"


def test_long_names_have_valid_and_different_drills():
    names = {drill_name("a" * 62 + last) for last in "xy"}
    assert [bool(NAME.fullmatch(name)) for name in names] == [True, True]
