"""What a service needs of one particular host."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.scheduling.loopback_records import LoopbackHost, decode_loopback_host, encode_loopback_host
from gary.spec import Device, Mode, Mount, MountType, Port, Service
from gary.spec.host_needs import host_needs, loopback_ports, uses_its_host
from gary.spec.limits import CREATE_HOST_PATH


def publishing(*addresses, **settings):
    return Service("web", ports=tuple(Port(80, host=8080, host_ip=each) for each in addresses), **settings)


@pytest.mark.parametrize(
    ("address", "needed", "is_loopback"),
    [
        ("", None, False),
        ("0.0.0.0", None, False),
        ("::", None, False),
        ("239.0.0.1", None, False),
        ("127.0.0.2", None, True),
        ("::1", None, True),
        ("172.17.0.1", "172.17.0.1", True),
        ("192.0.2.7", "192.0.2.7", False),
        ("::ffff:192.0.2.7", "192.0.2.7", False),
        ("2001:DB8:0::7", "2001:db8::7", False),
        ("fe80::1%eth0", "fe80::1", False),
    ],
)
def test_only_an_address_that_a_host_may_lack_is_a_need(address, needed, is_loopback):
    assert [need.name for need in host_needs(publishing(address))] == [needed] * bool(needed)
    assert bool(loopback_ports(publishing(address))) is is_loopback


@pytest.mark.parametrize(
    "service",
    [
        publishing("127.0.0.1", ""),
        publishing("127.0.0.1", ingress=(Port(80, host=80),)),
        publishing("127.0.0.1", mode=Mode.GLOBAL),
        publishing("127.0.0.1", is_job=True),
        Service("web", ports=(Port(80, host_ip="127.0.0.1"),)),
    ],
)
def test_a_loopback_port_binds_only_a_server_that_has_a_fixed_one_and_no_other(service):
    assert loopback_ports(service) == []


@pytest.mark.parametrize(
    ("address", "settings", "stays"),
    [
        ("", {}, True),
        ("172.17.0.1", {}, True),
        ("192.0.2.7", {}, False),
        ("", {"floating_addresses": ("192.0.2.9",)}, False),
        ("", {"replicas": 2}, False),
        ("", {"mode": Mode.GLOBAL}, False),
        ("", {"is_job": True}, False),
    ],
)
def test_a_name_for_the_host_binds_only_a_single_server_that_follows_no_address(address, settings, stays):
    assert uses_its_host(publishing(address, extra_hosts=("host:host-gateway",), **settings)) is stays
    assert not uses_its_host(publishing(address, extra_hosts=("host:192.0.2.1",), **settings))


def test_what_gary_or_the_engine_creates_is_no_need():
    mounts = (
        Mount(MountType.BIND, "/srv/media", "/a", read_only=True),
        Mount(MountType.BIND, "/srv/project/conf", "/b", beside="conf"),
        Mount(MountType.BIND, "/srv/made", "/c", flags=(CREATE_HOST_PATH,)),
        Mount(MountType.BIND, "/srv/excluded", "/d"),
        Mount(MountType.VOLUME, "own", "/e"),
        Mount(MountType.VOLUME, "", "/f", external_name="books"),
    )
    devices = Device("/dev/dri", "/dev/dri"), Device("vendor.com/gpu=all", "")
    needs = host_needs(Service("web", mounts=mounts, devices=devices, exclude_data=("/d",)))
    assert sorted(map(str, needs)) == [
        "files in /srv/media",
        "the device /dev/dri",
        "the path /srv/media",
        "the volume books",
    ]


@given(st.integers(0, 1000), st.sampled_from(["", "a" * 32]), st.text(max_size=64))
def test_a_loopback_host_survives_encoding_with_later_fields(turn, node, name):
    record = LoopbackHost(turn, "web/1", "instance", node, name)
    assert decode_loopback_host("node/web/1", [*encode_loopback_host(record), "later"]) == record


@given(st.lists(st.none() | st.integers() | st.text(), max_size=6))
def test_any_fields_are_a_loopback_host_or_an_error(fields):
    try:
        record = decode_loopback_host("node/web/1", fields)
    except ValueError:
        return
    assert encode_loopback_host(record)[:3] == fields[:3]
