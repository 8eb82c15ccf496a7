"""Runs a three-member etcd from an ordinary Compose file. A member is healthy only once it reaches another by name."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import CommandError
from tests.engines.networked import DEPLOY_TIMEOUT_S, Inside
from tests.engines.requirement import require_packages

pytestmark = pytest.mark.engine

COMPOSE = """
name: store

x-etcd: &etcd
  image: etcd:debian
  restart: unless-stopped
  environment:
    ETCD_DATA_DIR: /data/etcd
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
    ETCD_INITIAL_CLUSTER_STATE: new
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 2s
    timeout: 5s
    retries: 5

services:
  etcd1:
    <<: *etcd
    command: etcd --name etcd1 --initial-advertise-peer-urls http://etcd1:2380 --advertise-client-urls http://etcd1:2379
    volumes: [data1:/data]
  etcd2:
    <<: *etcd
    command: etcd --name etcd2 --initial-advertise-peer-urls http://etcd2:2380 --advertise-client-urls http://etcd2:2379
    volumes: [data2:/data]
  etcd3:
    <<: *etcd
    command: etcd --name etcd3 --initial-advertise-peer-urls http://etcd3:2380 --advertise-client-urls http://etcd3:2379
    volumes: [data3:/data]

volumes:
  data1:
  data2:
  data3:
"""


@pytest.mark.soak
def test_etcd_forms_a_cluster_survives_the_loss_of_the_leaders_host_and_recovers(
    hosts: Cluster, tmp_path: Path
) -> None:
    members = deploy_etcd(hosts, tmp_path)
    first = members[0]
    assert etcdctl(first, "put", "a", "1") == "OK"
    (lost,) = filter(is_leader, members)
    writer, reader = (member for member in members if member is not lost)

    lost.host.power_off()
    hosts.eventually(lambda: etcdctl(writer, "put", "b", "2") == "OK", DEPLOY_TIMEOUT_S, "a new leader writes")
    hosts.eventually(lambda: hosts.sees(writer.host, [writer.host, reader.host]), DEPLOY_TIMEOUT_S, "the host is dead")
    assert etcdctl(writer, f"--endpoints={name(reader)}:2379", "put", "c", "3") == "OK"
    assert values(reader) == ["1", "2", "3"]

    lost.host.power_on()
    lost.host.agent.start()
    hosts.eventually(lambda: values(lost) == ["1", "2", "3"], DEPLOY_TIMEOUT_S, "the member has caught up")
    hosts.eventually(lambda: is_healthy(first.host), DEPLOY_TIMEOUT_S, "all three are healthy")
    assert etcdctl(writer, f"--endpoints={name(lost)}:2379", "put", "d", "4") == "OK"
    assert hosts.running([member.host for member in members]) == {each.host.name: [each.slot] for each in members}


def deploy_etcd(hosts: Cluster, directory: Path) -> Sequence[Inside]:
    """Deploy etcd and return its members once all are healthy, each on a different host."""
    require_packages("etcd-server", "etcd-client")
    everyone = hosts.start_agents(3)
    archive = image_archive("etcd", "etcdctl")
    in_parallel(lambda host: host.engine.import_image(archive, "etcd:debian"), everyone)
    (directory / "compose.yaml").write_text(COMPOSE)
    everyone[0].agent.gary("deploy", str(directory / "compose.yaml"), timeout_s=DEPLOY_TIMEOUT_S)
    members = [Inside(host, container.slot) for host in everyone for container in host.running()]
    assert [member.host for member in members] == everyone, hosts.report()
    return members


def etcdctl(member: Inside, *words: str) -> str:
    """Run ``etcdctl`` in the member's container, and return its output or the error."""
    try:
        return member.run("etcdctl", "--command-timeout=3s", *words).strip()
    except CommandError as error:
        return str(error)


def values(member: Inside) -> list[str]:
    """Return all values, sorted by key. This read needs a quorum."""
    return etcdctl(member, "get", "--prefix", "", "--print-value-only").split()


def is_leader(member: Inside) -> bool:
    (endpoint,) = json.loads(member.run("etcdctl", "endpoint", "status", "--write-out=json"))
    return bool(endpoint["Status"]["leader"] == endpoint["Status"]["header"]["member_id"])


def is_healthy(host: Host) -> bool:
    status = host.agent.ask("/v1/deployments/store")
    return [slot["state"] for slot in status["slots"]] == ["healthy"] * 3


def name(member: Inside) -> str:
    return member.slot.partition("/")[0]
