"""A deploy asks each host once what it has, and one part of the answer does not depend on another."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from gary.core.messaging.messages import Request
from gary.spec import Mount, MountType, Service
from simulations.content import surveys
from tests.simulations.deploy.test_from_compose import DB, RELATIVE, SHOP_DATA, VOLUME, request, shop
from tests.simulations.support import Tap, cluster_of

WITH_PATHS = replace(DB, mounts=(VOLUME, RELATIVE, Mount(MountType.BIND, "/srv/media", "/media")))


def requests_of(service: Service) -> list[list[Request]]:
    """Plan a first deploy with data on one host, and return the requests that each of the other hosts gets."""
    cluster = cluster_of(3, 1)
    cluster.hosts[1].projects.volumes = [SHOP_DATA]
    cluster.watch(tap := Tap())
    request(cluster, shop(service), dry_run=True)
    return [[each for each in tap.to(host) if isinstance(each, Request)] for host in cluster.hosts[1:]]


def test_a_first_deploy_asks_each_host_once_and_names_nothing() -> None:
    for requests in requests_of(WITH_PATHS):
        (survey,) = (each for each in requests if each.operation != "check_needs")
        assert msgpack.unpackb(survey.body).keys() >= {"project", "paths", "data", "users"}
        assert not [word for word in (b"shop", b"postgres", b"laptop", b"media") if word in survey.body]


def test_a_deploy_without_data_asks_no_host() -> None:
    assert requests_of(Service("web", image="web")) == [[], []]


def test_a_host_whose_engine_hangs_still_reports_its_directories(monkeypatch: pytest.MonkeyPatch) -> None:
    survey_engine = surveys.survey_engine

    def hanging(host, question):
        yield 60.0 if host is stuck else 0.0
        return (yield from survey_engine(host, question))

    monkeypatch.setattr(surveys, "survey_engine", hanging)
    cluster = cluster_of(3, 1)
    (stuck := cluster.hosts[1]).files.own[RELATIVE.source] = "tree:rows"
    answer = request(cluster, shop(replace(DB, mounts=(RELATIVE,))), dry_run=True)
    assert f"./files already exists on {stuck.name}" in str(answer["notes"])
    assert f"containers of shop on {stuck.name} (timed out" in str(answer["warnings"])
