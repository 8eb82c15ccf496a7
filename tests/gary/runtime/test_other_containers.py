"""Tests which containers count as another instance of a service, and the order in which a take-over stops them."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.take_over import stop_order
from gary.core.deployments.volumes.take_over_records import TakeOver, decode_take_over, encode_take_over, unfinished
from gary.runtime.other_containers import OtherContainer, OtherMount, is_instance, parse_container
from gary.spec import Dependency, Mount, MountType, Service

CONFIG = Mount(MountType.BIND, "/srv/tv/config", "/config", beside="config")
MEDIA = Mount(MountType.BIND, "/srv/media", "/media", beside="../media")
SERVICE = Service("app", image="lscr.io/linuxserver/sonarr:4", mounts=(CONFIG, MEDIA))
SONARR = "lscr.io/linuxserver/sonarr"


def running(*mounts, **fields):
    used = tuple(OtherMount(mount.target, path=mount.source) for mount in mounts)
    return OtherContainer("id", "name", is_running=True, mounts=used, **fields)


@pytest.mark.parametrize(
    ("container", "expected"),
    [
        (running(MEDIA, project="tv", service="app"), True),
        (running(CONFIG, project="renamed", service="app"), True),
        (running(CONFIG, MEDIA, repository=SONARR), True),
        (running(MEDIA, project="films", service="app"), False),
        (running(replace(CONFIG, source="/srv/4k/config"), MEDIA, repository=SONARR), False),
        (running(CONFIG, MEDIA, project="tv", service="backup", repository="docker.io/restic/restic"), False),
        (running(replace(CONFIG, target="/a"), replace(MEDIA, target="/b"), repository=SONARR), False),
        (running(replace(CONFIG, source="/srv/staging/config"), project="tv", service="app"), False),
    ],
)
def test_another_instance_differs_from_a_program_that_shares_a_directory_on_purpose(container, expected):
    assert is_instance(container, "tv", SERVICE) is expected


def test_a_path_that_the_service_excludes_from_its_data_may_be_shared():
    container = running(MEDIA, project="tv", service="app")
    assert not is_instance(container, "tv", replace(SERVICE, exclude_data=("/media",)))


def test_a_symbolic_link_does_not_hide_an_instance():
    linked = OtherMount("/config", path="/link/config", real_path=CONFIG.source)
    assert is_instance(replace(running(project="tv", service="app"), mounts=(linked,)), "tv", SERVICE)


@pytest.mark.parametrize(
    ("policy", "exit_code", "expected"),
    [("always", 0, True), ("on-failure", 137, True), ("on-failure", 0, False), ("unless-stopped", 137, False)],
)
def test_a_stopped_container_starts_at_boot_as_its_restart_policy_says(policy, exit_code, expected):
    inspected = {
        "Id": "1",
        "Name": "/tv-app-1",
        "Image": "sha256:1",
        "Config": {"Image": "sonarr", "Labels": None},
        "State": {"ExitCode": exit_code},
        "HostConfig": {"RestartPolicy": {"Name": policy}},
    }
    assert parse_container(inspected).may_run is expected


@given(st.sets(st.tuples(st.integers(0, 6), st.integers(0, 6))), st.sets(st.integers(0, 6)))
def test_each_container_stops_once_and_before_everything_that_it_needs(pairs, present):
    needs = {user: {needed for each, needed in pairs if each == user and needed < user} for user in range(7)}
    services = {str(n): Service(str(n), depends_on=tuple(Dependency(str(d)) for d in needs[n])) for n in needs}
    containers = [OtherContainer(str(n), str(n), service=str(n)) for n in present]
    steps = stop_order(containers, services)
    step_of = {int(each.id): index for index, step in enumerate(steps) for each in step}
    assert sorted(int(each.id) for step in steps for each in step) == sorted(present)
    for user in range(7):  # In this order, the indirect dependencies of each direct one are already known.
        needs[user] = needs[user].union(*(needs[each] for each in needs[user]))
    assert all(step_of[user] < step_of[needed] for user in present for needed in needs[user] & present)


RECORD = TakeOver("ab" * 16, "cd" * 16, (("db/1", "shop-db-1"),))


@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text(), st.lists), st.integers(0, 3))
def test_a_damaged_record_is_read_or_rejected(value, index):
    fields = encode_take_over(RECORD)
    assert decode_take_over([*fields, value]) == RECORD
    fields[index] = value
    try:
        record = decode_take_over(fields)
    except (TypeError, ValueError):
        return
    assert all(isinstance(slot, str) for slot in record.slots)


def test_a_take_over_ends_with_the_record_of_its_host_or_with_its_instance():
    assert unfinished([RECORD], {RECORD.instance}) == RECORD
    assert unfinished([replace(RECORD, is_done=True), RECORD], {RECORD.instance}) is None
    assert unfinished([RECORD], {"ef" * 16}) is None


@pytest.mark.parametrize(
    ("status", "health", "streak", "last_exit_code", "fails"),
    [
        ("running", "unhealthy", 3, 1, True),
        ("running", "starting", 0, 1, True),
        ("running", "healthy", 1, 1, False),
        ("running", "unhealthy", 0, 0, False),  # It has just been unpaused.
        ("paused", "unhealthy", 0, 0, False),
        ("exited", "unhealthy", 1, 1, False),
        ("exited", "unhealthy", 3, 1, True),
    ],
)
def test_only_failed_checks_make_a_container_unhealthy(status, health, streak, last_exit_code, fails):
    state = {
        "Status": status,
        "Health": {"Status": health, "FailingStreak": streak, "Log": [{"ExitCode": last_exit_code}]},
    }
    inspected = {"Id": "a", "Name": "a", "Image": "i", "Config": {"Image": "i"}, "HostConfig": {}, "State": state}
    assert parse_container(inspected).fails_health_check is fails
