"""``x-gary.schedule`` and ``timezone``, from a Compose file to the stored spec."""

from __future__ import annotations

import json
import sys
import zoneinfo
from typing import Any

import pytest

from gary.compose import ComposeErrors, load
from gary.compose.schedules import time_zone
from gary.core.deployments.backups.backup_history import due_at_s
from gary.spec import RestartCondition, Spec, SpecError, decode, encode, from_json, to_json
from gary.spec.changes import Action, changes

Yaml = dict[str, Any]


def job(other: Yaml | None = None, **gary: object) -> Yaml:
    return {"image": "img", "x-gary": {"schedule": "0 3 * * *", **gary}, **(other or {})}


def parse(**services: Yaml) -> Spec:
    return load(None, {}, text=json.dumps({"name": "shop", "services": services}))


def test_a_scheduled_job_is_stored_with_its_zone() -> None:
    spec = parse(job=job(timezone="Europe/Berlin"))
    assert decode(encode(spec)) == from_json(to_json(spec)) == spec
    assert spec.services[0].timezone.name == "Europe/Berlin"
    assert len(encode(spec)) < 2000


@pytest.mark.parametrize(("zone", "due_s"), [("UTC", 3 * 3600), ("Asia/Dubai", 23 * 3600)])
def test_backups_follow_their_zone(zone: str, due_s: int) -> None:
    settings = {"repository": "/backups", "secret": "key", "schedule": "0 3 * * *", "timezone": zone}
    file = {"services": {"db": {"image": "img"}}, "secrets": {"key": {"external": True}}}
    spec = load(None, {}, text=json.dumps({**file, "name": "shop", "x-gary": {"backup": settings}}))
    assert spec.backup is not None
    assert due_at_s(spec.backup, 0, 0) == due_s


@pytest.mark.parametrize(
    ("other", "condition"),
    [
        ({}, RestartCondition.NONE),
        ({"deploy": {"mode": "replicated-job"}}, RestartCondition.NONE),
        ({"restart": "on-failure:2"}, RestartCondition.ON_FAILURE),
        ({"restart": "unless-stopped"}, RestartCondition.ON_FAILURE),
    ],
)
def test_a_run_is_retried_only_if_the_file_says_so(other: Yaml, condition: RestartCondition) -> None:
    assert parse(job=job(other)).services[0].restart.condition is condition


@pytest.mark.parametrize(
    ("services", "message"),
    [
        ({"job": job(schedule="3 am")}, "expected five cron fields"),
        ({"job": job(schedule="0 0 31 2 *")}, "invalid schedule"),
        *(({"job": job(timezone=name)}, "invalid time zone") for name in ("Mars/Base", "Europe", "../x", "localtime")),
        ({"job": {"image": "img", "x-gary": {"timezone": "UTC"}}}, "no effect without a schedule"),
        ({"job": job(), "web": {"image": "img", "depends_on": ["job"]}}, "cannot depend on service job"),
        ({"job": job(), "web": {"image": "img", "network_mode": "service:job"}}, "cannot use the network of"),
        ({"job": job({"ports": [{"target": 80, "published": 80, "mode": "ingress"}]})}, "gets no traffic"),
        (
            {"job": job({"healthcheck": {"test": "true"}}, backup={"dump": "a", "load": "b"})},
            "need a container that keeps running",
        ),
    ],
)
def test_mistakes_are_explained(services: Yaml, message: str) -> None:
    with pytest.raises(ComposeErrors, match=message):
        parse(**services)


def test_a_machine_without_a_time_zone_database_is_told_to_install_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "tzdata", None)
    monkeypatch.setitem(sys.modules, "tzdata.zoneinfo", None)
    zoneinfo.reset_tzpath(())
    try:
        with pytest.raises(ValueError, match="install tzdata"):
            time_zone("Pacific/Niue")
        assert parse(job=job(timezone="UTC")) == parse(job=job())
    finally:
        zoneinfo.reset_tzpath()


@pytest.mark.parametrize(
    "wrong",
    [
        {"restart": {"condition": "any"}},
        *({"timezone": {"name": "X", "offsets": rows}} for rows in ([], [[0]], [[0, 10**6]], [[10**6, 0], [0, 0]])),
    ],
)
def test_the_api_rejects_an_invalid_scheduled_job(wrong: Yaml) -> None:
    plain = to_json(parse(job=job()))
    plain["services"]["job"].update(wrong)
    with pytest.raises(SpecError, match=next(iter(wrong))):
        from_json(plain)


def test_new_times_keep_the_container_but_a_first_schedule_replaces_it() -> None:
    (change,) = changes(parse(job=job()), parse(job=job(schedule="@daily", timezone="Asia/Tokyo")))
    assert change.action is Action.UPDATE
    assert change.detail == "schedule 0 3 * * * -> @daily; time zone UTC -> Asia/Tokyo"
    (change,) = changes(parse(job={"image": "img", "restart": "no"}), parse(job=job()))
    assert change.action is Action.REPLACE
