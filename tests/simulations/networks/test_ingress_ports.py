"""Tests that an ingress port belongs to one application on each host, and that ``gary endpoints`` lists it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.networks.endpoints_output import endpoints_table
from gary.core.io.effects import Reply
from gary.model.errors import ErrorCode
from gary.network.checks import checked
from gary.spec import Constraint, Network, Port, Spec, to_json
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, Site, shop
from tests.simulations.networks.test_network_operation import shown
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long


def site(name: str, *entries: str, port: int = 8080, protocol: str = "tcp") -> Spec:
    """``entries``: the host that opens the port, or ``!HOST`` for all others."""
    chosen = tuple(Constraint("node.hostname", each[0] != "!", each.lstrip("!")) for each in entries)
    return app(1, name=name, resilience=1, ingress=(Port(80, host=port, protocol=protocol),), entries=chosen)


def is_refused(reply: Reply) -> bool:
    if reply.error is not None:
        assert reply.error["error"]["code"] == ErrorCode.NAME_TAKEN
        assert reply.error["error"]["message"] == "cannot publish port 8080/tcp: another application has it"
    return reply.error is not None


def owner(host: Host) -> str:
    """Return the application to which a real host would forward port 8080."""
    wanted, _ = checked(host.private_network.applied)
    (network,) = (each for each in wanted.networks if any(port.host_port == 8080 for port in each.ingress))
    states = (each.state for each in host.agent.deployments.values())
    return next(each.name for each in states if network.addresses in map(str, each.network.allocation.ranges.values()))


@pytest.fixture
def cluster() -> Cluster:
    return cluster_of(3, 1, has_private_networks=True)


def test_the_port_of_another_application_is_refused_until_that_is_removed(cluster: Cluster) -> None:
    home = settled(cluster, site("shop")).hosts[0]
    outsider = next(host for host in cluster.hosts if not host.agent.deployments)
    for host in (home, outsider):
        assert is_refused(cluster.deploy(host, site("staging"), dry_run=True))
        assert is_refused(cluster.deploy(host, site("staging")))
    assert not outsider.agent.deployments
    for spec in (site("shop"), site("dns", protocol="udp"), site("staging", port=8081)):
        assert not is_refused(cluster.deploy(home, spec))
    assert is_refused(cluster.deploy(home, site("staging")))
    for old, new in (("shop", "staging"), ("staging", "shop")):
        cluster.answer(home, "remove", {"app": old})
        assert not is_refused(cluster.deploy(home, site(new)))


def test_applications_share_a_port_only_on_different_entry_hosts(cluster: Cluster) -> None:
    home = settled(cluster, site("shop", "n1")).hosts[0]
    for entries in ((), ("n1",), ("!n2",)):
        assert is_refused(cluster.deploy(home, site("blog", *entries)))
    settled(cluster, site("blog", "!n1"))
    assert is_refused(cluster.deploy(home, site("shop")))
    settled(cluster, site("wiki", port=81))
    assert cluster.deploy(home, site("blog", "n2", port=81)).error["error"]["code"] == ErrorCode.NAME_TAKEN


def test_a_port_that_another_application_publishes_on_an_entry_host_is_refused(cluster: Cluster) -> None:
    on_n1 = (Constraint("node.hostname", True, "n1"),)
    home = settled(cluster, app(1, name="shop", ports=(Port(80, host=8080),), constraints=on_n1)).hosts[0]
    for entries in ((), ("n1",)):
        assert is_refused(cluster.deploy(home, site("blog", *entries)))
    settled(cluster, site("blog", "!n1"))
    cluster.answer(home, "stop", {"app": "shop"})
    cluster.run(5.0)
    assert not is_refused(cluster.deploy(home, site("blog")))


def test_a_stopped_application_frees_its_port_and_cannot_take_it_back(cluster: Cluster) -> None:
    home = settled(cluster, site("shop", "n0")).hosts[0]
    cluster.answer(home, "stop", {"app": "shop"})
    settled(cluster, site("blog", "n0"))
    assert owner(home) == "blog"
    assert is_refused(cluster.command(home, "start", {"app": "shop"}))
    assert is_refused(cluster.command(home, "scale", {"app": "shop", "services": {"web": 1}}))
    assert is_refused(cluster.deploy(home, site("shop", "n0")))
    one_off = cluster.post(home, "run", {"app": "shop", "service": "web", "spec": to_json(site("shop", "n0"))})
    cluster.run(5.0)
    assert {reply.error for reply in home.replies[one_off]} == {None}  # It publishes no port.
    settled(cluster, site("blog", "n0", port=81))
    assert not is_refused(cluster.command(home, "start", {"app": "shop"}))
    assert is_refused(cluster.command(home, "rollback", {"app": "blog"}))


def test_a_restore_cannot_bring_back_a_port_that_another_application_has_taken() -> None:
    it = Site(shop(DB, *site("shop").services), hosts=1, has_private_networks=True)
    cluster, (host,) = it.cluster, it.cluster.hosts
    it.backup()
    found = it.ask("read_backup")
    arguments = {"app": "shop", "spec": found["spec"], "content": found["content"]}
    it.ask("stop")
    assert not is_refused(cluster.deploy(host, site("blog")))
    assert is_refused(cluster.command(host, "restore", arguments))
    it.ask("remove")
    cluster.run(20.0)
    it.store.repositories.clear()  # The refusal comes before any image is loaded from there.
    assert is_refused(cluster.command(host, "restore", arguments))


@pytest.mark.parametrize(("older", "newer"), [("zoo", "app"), ("app", "zoo")])
def test_the_older_application_keeps_a_port_that_was_taken_in_a_partition(
    cluster: Cluster, older: str, newer: str
) -> None:
    first, *_, last = settled(cluster, site(older, "n0")).hosts
    cluster.cut(last)
    assert not is_refused(cluster.deploy(last, site(newer, "n0")))
    cluster.heal()
    cluster.run(30.0)
    for version in range(5):  # More than the specs that an application keeps.
        (web,) = (spec := site(older, "n0")).services
        assert not is_refused(cluster.deploy(first, replace(spec, services=(replace(web, image=f"v{version}"),))))
        cluster.run(5.0)
    cluster.restart(first)
    cluster.run(20.0)
    assert [row["state"] for row in cluster.answer(first, "ps")["deployments"]] == ["degraded", "degraded"]
    assert owner(first) == older
    assert cluster.answer(first, "endpoints", {"app": newer})["ingress"] == []


def test_endpoints_lists_an_ingress_port_on_its_entry_hosts_while_a_replica_serves_it(cluster: Cluster) -> None:
    home, *entries = settled(cluster, site("shop", "!n0")).hosts
    answer = cluster.answer(entries[0], "endpoints", {"app": "shop"})
    rows = [["web", "ingress", host.name, f"{host.address.rpartition(':')[0]}:8080", "80/tcp"] for host in entries]
    assert shown(endpoints_table(answer))[2:5] == [*rows, []]
    cluster.answer(home, "stop", {"app": "shop"})
    cluster.run(5.0)
    assert cluster.answer(entries[0], "endpoints", {"app": "shop"})["ingress"] == []


def test_an_application_with_its_own_subnet_gets_its_port(cluster: Cluster) -> None:
    settled(cluster, replace(site("shop", "n0"), networks=(Network("default", subnet="172.29.0.0/24"),)))
    cluster.run(5.0)
    assert owner(cluster.hosts[0]) == "shop"
