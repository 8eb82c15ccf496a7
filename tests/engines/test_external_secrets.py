"""Tests that two applications share an external secret, and receive its new value without a deploy."""

from __future__ import annotations

import pytest

from gary.spec.external import VALUE_BYTES_MAX
from tests.engines.applications import application
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster

pytestmark = pytest.mark.engine


def test_the_containers_of_two_applications_follow_an_external_secret(hosts: Cluster) -> None:
    first, second = hosts.start_agents(2)
    shop, blog = application(2), application(1, name="blog")
    for file, kind in ((shop, "secrets"), (blog, "configs")):
        file[kind] = {"key": {"external": True, "name": "API.key"}}
        file["services"]["web"][kind] = [{"source": "key", "target": "/run/secrets/key"}]

    def put(value: str) -> str:
        return first.agent.run("secret", "set", "API.key", stdin=value).output

    def all_have(value: str) -> bool:
        running = [(host, each.id) for host in (first, second) for each in host.running()]
        return [host.docker("exec", id, "cat", "/run/secrets/key") for host, id in running] == [value] * 3

    assert "gary secret set API.key < FILE" in first.agent.run("deploy", str(hosts.write(shop))).talk
    assert "created secret API.key" in put("hunter2")
    hosts.deploy(first, shop)
    hosts.deploy(first, blog)
    assert all_have("hunter2")
    assert "already has this value" in put("hunter2")
    assert "in use by 2 applications" in first.agent.run("secret", "rm", "API.key").talk

    before, largest = {each.id for each in hosts.placed()}, "x" * VALUE_BYTES_MAX
    assert "updated secret API.key" in put(largest)

    def are_replaced() -> bool:
        present = {each.id for each in hosts.placed()}
        return len(present) == 3 and not present & before

    hosts.eventually(are_replaced, 3 * TAKE_OVER_TIMEOUT_S, "all containers are replaced")
    assert all_have(largest)
    (listed,) = first.agent.gary("secret", "ls")["secrets"]
    assert sorted(user["name"] for user in listed["users"]) == ["blog", "shop"]
