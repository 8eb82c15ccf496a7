"""Tests of a node's policy (what it declines) and capabilities (what it can run), and how both are set and sent."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary import config
from gary.core.deployments.scheduling.placement import Vacancy, distribute, is_suitable, refusal, requirement
from gary.core.host.capabilities import Capabilities
from gary.core.host.host_policy import Access, HostUse, Policy, declined_kinds, host_use
from gary.core.host.resources import AvailableResources
from gary.core.messaging.messages import Offer, decode, encode
from gary.daemon.access.host_access import check_links, policy_of
from gary.model.errors import ConfigError
from gary.runtime.errors import StartRefused
from gary.spec import (
    Constraint,
    Device,
    DeviceRequest,
    Hook,
    Mount,
    MountType,
    Origin,
    Pin,
    RuntimeName,
    Service,
    Variant,
)
from tests.gary.facts import A

ROOM = AvailableResources(
    A, "a", {}, ("docker", "process"), 4.0, 1 << 32, 100, abilities=Capabilities("linux/amd64", has_gpus=True)
)
PIN = Pin(Origin.LOCAL, (Variant("linux/amd64", "sha256:" + "0" * 64),))


def binding(path: object) -> dict[str, Any]:
    return {"mounts": (Mount(MountType.BIND, str(path), "/x", read_only=True),)}


def volume(**options: str) -> dict[str, Any]:
    return {"mounts": (Mount(MountType.VOLUME, "data", "/x", options=tuple(options.items())),)}


def reason(declines: tuple[str, ...], fields: dict[str, Any]) -> str | None:
    room = replace(ROOM, policy=Policy(declines, ("/srv",), ("/run/engine/socket",)))
    return refusal(requirement(Service("web", **{"image": "img", "pin": PIN, **fields})), room)


FOREIGN: list[tuple[str, dict[str, Any]]] = [
    ("volume:ledger", {"mounts": (Mount(MountType.VOLUME, "", "/x", external_name="ledger"),)}),
    ("volume-driver:rexray", {"mounts": (Mount(MountType.VOLUME, "data", "/x", driver="rexray"),)}),
    ("volume-driver:nfs", volume(type="nfs", o="addr=files.example", device=":/shop")),
    ("image:img", {"pin": None}),
    ("container:db", {"pid_mode": "container:db"}),
    ("capability:BPF", {"cap_add": ("CAP_BPF",)}),
    ("runtime:runsc", {"engine_runtime": "runsc"}),
    ("log-driver:syslog", {"log_driver": "syslog"}),
    ("log-driver:json-file", {"log_driver": "json-file", "log_options": (("path", "/etc/cron.d/x"),)}),
    ("log-driver:default", {"log_options": (("syslog-address", "unix:///run/x"),)}),
    ("cgroup:/shop", {"settings": (("cgroup_parent", "/shop"),)}),
    ("annotation:run.oci.handler", {"settings": (("annotations", (("run.oci.handler", "x"),)),)}),
]
DECLINED: dict[str, list[dict[str, Any]]] = {
    "privileged": [
        {"privileged": True},
        {"cap_add": ("cap_sys_admin",)},
        {"cap_add": ("ALL",)},
        {"post_start": (Hook(("true",), privileged=True),)},
        {"security_opt": ("seccomp:unconfined",)},
        {"runtime": RuntimeName.PROCESS},
        {"runtime": RuntimeName.ANY, "image": ""},
    ],
    "devices": [
        {"devices": (Device("/dev/fuse", "/dev/fuse"),)},
        {"device_cgroup_rules": ("a *:* rwm",)},
        {"device_requests": (DeviceRequest(count=-1, capabilities=("gpu",)),)},
        {"engine_runtime": "nvidia"},
        {"privileged": True},
        binding("/dev/bus"),
    ],
    "host-namespaces": [
        *({f"{name}_mode": "host"} for name in ("network", "pid", "ipc", "uts", "userns", "cgroup")),
        {"ipc_mode": "container:db"},
        {"userns_mode": "ns:/proc/1/ns/user"},
    ],
    "foreign-resources": [fields for resource, fields in FOREIGN if resource != "runtime:runsc"],
    "engine-socket": [
        *map(binding, ("/run/engine/socket", "/run/engine/", "//run", "/", "/srv/../run/./engine")),
        volume(type="none", o="bind", device="/run"),
    ],
    "bind-mounts": [
        *map(binding, ("/etc", "/srv/../etc", "/srv2", "/")),
        volume(type="none", o="bind", device="/etc"),
        volume(type="nfs", o="ro,rbind", device="/etc"),
        volume(type="none", o="bind", device="srv"),
        volume(type="overlay", o="lowerdir=/etc:/srv", device="/srv"),
    ],
}


@pytest.mark.parametrize(("what", "fields"), [(what, one) for what, cases in DECLINED.items() for one in cases])
def test_a_node_declines_the_configured_kinds_of_access_and_by_default_nothing(
    what: str, fields: dict[str, Any]
) -> None:
    assert str(reason((what,), fields)).startswith(f"the node declines {what} ")
    assert reason((), fields) is None
    assert str(reason(("all",), fields)).startswith("the node declines ")


@pytest.mark.parametrize(("resource", "fields"), FOREIGN)
def test_a_foreign_resource_is_allowed_by_the_name_in_the_error_and_by_no_other(
    resource: str, fields: dict[str, Any]
) -> None:
    def objection(*allowed: str) -> str | None:
        found = config.resolve({"config": "/dev/null", "state_dir": "/s", "allowed_resources": list(allowed)}, {})
        return policy_of(found).objection(host_use(Service("web", **{"image": "img", "pin": PIN, **fields})))

    others = [other for other, _ in FOREIGN if other != resource]
    assert objection(*others) == f"the node declines foreign-resources (the service uses {resource})"
    assert objection(resource) is None


def test_the_settings_know_every_type_of_resource() -> None:
    of_services = {resource.partition(":")[0] for resource, _ in FOREIGN}
    assert of_services | {"repository", "address"} == set(config.RESOURCE_TYPES)


@given(st.sets(st.sampled_from(config.DECLINABLE)), st.sampled_from(Access))
def test_all_covers_every_kind_whichever_kinds_its_node_knows(known: set[str], needed: Access) -> None:
    use = HostUse(((needed, "a key"),))
    assert Policy(("all", *known)).objection(use) == f"the node declines {needed} (a key)"
    assert (Policy(declined_kinds(known)).objection(use) is not None) == (needed in known)
    assert set(declined_kinds({"all", *known})) == {"all", *Access}


@pytest.mark.parametrize(
    "fields",
    [
        binding("/srv"),
        binding("/srv/a/../b"),
        volume(),
        volume(type="none", o="bind", device="/srv/data"),
        volume(type="tmpfs", device="tmpfs"),
        {"mounts": (Mount(MountType.VOLUME, "data", "/x", external_name="chosen"), Mount(MountType.VOLUME, "", "/y"))},
        {"log_driver": "local", "log_options": (("max-size", "1m"),), "engine_runtime": "runc"},
        {"cap_add": ("NET_ADMIN",), "security_opt": ("no-new-privileges:true",)},
        {"runtime": RuntimeName.ANY},
    ],
)
def test_the_strictest_node_accepts_services_that_stay_inside_their_container(fields: dict[str, Any]) -> None:
    assert reason(("all",), fields) is None


@pytest.mark.parametrize(
    "fields", [volume(type="nfs", o="addr=files.example", device=":/etc"), *(fields for _, fields in FOREIGN[:4])]
)
def test_the_other_kinds_do_not_cover_foreign_volumes_and_images(fields: dict[str, Any]) -> None:
    assert reason(tuple(kind for kind in Access if kind is not Access.FOREIGN_RESOURCES), fields) is None


def test_a_symlink_is_checked_by_its_target(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (tmp_path / "srv").symlink_to("disk")
    (tmp_path / "srv/out").symlink_to(tmp_path)
    policy = policy_of(config.AgentConfig(tmp_path, bind_dirs=(f"{tmp_path}/srv/",)))
    check_links(policy, Service("web", **binding(tmp_path / "srv/data")))
    for path in ("srv/out", "srv/out/../data"):
        with pytest.raises(StartRefused, match="declines bind-mounts"):
            check_links(policy, Service("web", **binding(tmp_path / path)))


def test_settings_reach_the_agent() -> None:
    environment = {"GARY_DECLINES": ",".join(Access), "GARY_EMULATES": "aarch64", "GARY_GPUS": "no"}
    environment["GARY_ALLOWED_RESOURCES"] = "volume:media,image:shop:1"
    found = config.resolve({"config": "/dev/null", "bind_dirs": ["/srv"]}, environment)
    assert (found.declines, found.emulates, found.gpus) == (config.DECLINABLE, ("linux/arm64",), False)
    assert found.allowed_resources == ("volume:media", "image:shop:1")
    assert config.decode(config.encode(found)) == found


@pytest.mark.parametrize(
    "flags",
    [
        {"declines": ["root"]},
        {"bind_dirs": ["srv"]},
        {"emulates": ["linux"]},
        *({"allowed_resources": [text]} for text in ("media", "disk:media", "volume:")),
    ],
)
def test_an_invalid_setting_is_rejected(flags: dict[str, object]) -> None:
    with pytest.raises(ConfigError):
        config.resolve({"config": "/dev/null", **flags}, {})


def test_any_one_native_or_emulated_platform_is_enough() -> None:
    needed = replace(requirement(Service("web")), platforms=frozenset({"linux/arm64", "linux/arm/v6"}))
    assert refusal(needed, ROOM) == "the node's platform is linux/amd64, not linux/arm/v6 or linux/arm64"
    assert refusal(needed, replace(ROOM, abilities=Capabilities()))
    for abilities in (Capabilities("linux/arm/v7"), Capabilities("linux/amd64", emulates=("linux/arm64",))):
        assert refusal(needed, replace(ROOM, abilities=abilities)) is None


def test_a_node_stays_suitable_for_its_running_replicas_while_its_engine_is_down() -> None:
    service = Service("web", platform="linux/arm64", constraints=(Constraint("engine.labels.disk", True, "ssd"),))
    away = replace(ROOM, runtimes=("process",))
    assert is_suitable(service, away, is_running_there=True)
    assert not is_suitable(service, away, is_running_there=False)
    assert not is_suitable(service, ROOM, is_running_there=True)


def test_a_second_preference_spreads_within_the_first() -> None:
    rooms = [replace(ROOM, node=name, labels={"site": name[0], "rack": name[1]}) for name in ("a1", "a1x", "a2", "b1")]
    service = Service("web", spread=("node.labels.site", "node.labels.rack"))
    invited = distribute([Vacancy(f"web/{index}", service) for index in range(1, 17)], rooms, {}, {}).invited
    assert {node: len(slots) for node, slots in invited.items()} == {"a1": 2, "a1x": 2, "a2": 4, "b1": 8}


WORDS = st.sampled_from([(), ("a",), ("a", "b")])


@given(
    st.builds(
        Capabilities,
        st.sampled_from(["", "linux/amd64"]),
        WORDS,
        st.booleans(),
        st.sampled_from([(), (("a", ""),)]),
        WORDS,
    ),
    st.builds(Policy, WORDS, WORDS, WORDS, WORDS),
)
def test_capabilities_and_policy_survive_encoding_and_decoding(abilities: Capabilities, policy: Policy) -> None:
    offer = Offer(1, A, replace(ROOM, abilities=abilities, policy=policy))
    assert decode(encode(offer)) == offer
