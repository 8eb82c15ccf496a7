"""Tests of which addresses a host's containers reach under which name, and of per-container DNS settings."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.networks.host_networks import attachments
from gary.core.deployments.volumes.claims import HomeRecord
from gary.network.base import Ingress, VirtualAddress
from gary.spec import Mount, MountType, Partition
from gary.spec.model import Alias, EndpointMode, Network, Port
from tests.gary.core.deployments.hosts import NET, Host, application, assert_sound, settle
from tests.gary.epochs import write
from tests.gary.facts import G2, A, B, C, claims, promise, service, spec
from tests.gary.members import ID


def test_a_service_name_leads_only_to_healthy_replicas() -> None:
    hosts = application([A, B, C], service("db", replicas=4))
    for index, host in enumerate(hosts, 1):
        host.keep(f"db/{index}")
    settle(hosts)
    one, two, three = (host.addresses()[f"db/{index}"] for index, host in enumerate(hosts, 1))
    found = hosts[0].network([A, B, C])
    names = dict(found.names)
    (address,) = names["db"]
    assert found.virtual == (VirtualAddress(address, (one, two, three)),)
    assert {name: found for name, found in names.items() if "shop" not in name} == {
        "db": (address,),
        "tasks.db": (one, two, three),
        "db.1": (one,),
        "db.2": (two,),
        "db.3": (three,),
        "db.4": (),
    }
    assert found.subnets == hosts[0].state.network.allocation.subnets(NET)[A]
    assert IPv4Address(one) == IPv4Network(found.subnets[0])[2]
    hosts[0].promise("db/1", PromiseState.FAILING)
    found = hosts[0].network([A, B])
    assert found.virtual == (VirtualAddress(address, (two,)),)
    assert dict(found.names)["db.1"] == (one,), "a replica's own name resolves even if it is unhealthy"
    hosts[0].drop("db/1")
    assert hosts[0].network([A]).virtual == (VirtualAddress(address, ()),)


def test_while_a_slot_is_handed_over_the_old_container_serves_until_the_new_one_is_healthy() -> None:
    old, new = application([A, B])
    for host in (old, new):
        host.keep("web/1")
    write(old.copy, lambda draft: draft.promise(promise(A, "web/1", yielding=True)))
    new.promise("web/1", PromiseState.STARTING)
    settle([old, new])
    assert old.network().virtual[0].replicas == (old.addresses()["web/1"],)
    new.promise("web/1")
    write(old.copy, lambda draft: draft.promise(promise(A, "web/1", state=PromiseState.WITHDRAWN)))
    settle([old, new])
    assert old.network().virtual[0].replicas == (new.addresses()["web/1"],)


def test_traffic_never_goes_to_a_replica_with_a_second_copy_of_the_data() -> None:
    data = (Mount(MountType.VOLUME, "data", "/data"),)
    home, second = application([A, B], service("db", mounts=data, partition=Partition.HOLD))
    for host in (home, second):
        host.keep("db/1")
    write(home.copy, lambda draft: draft.claim(*claims(HomeRecord(A, "db/1", 0, 1, ("data",), "host-1"))))
    home.promise("db/1", PromiseState.FAILING)
    settle([home, second])
    assert home.network().virtual[0].replicas == (home.addresses()["db/1"],)


def in_two_networks() -> tuple[Host, Host]:
    """Return hosts A (runs ``db/1``, ``web/1``) and B (``web/2``, ``proxy/1``). ``web`` is in both networks."""
    services = (
        service("db", networks=("back",), aliases=(Alias("Store"),)),
        service("web", replicas=2, networks=("back", "front"), aliases=(Alias("site", "front"),)),
        service("proxy", networks=("front",)),
    )
    one, other = application([A, B], *services, networks=(Network("back", internal=True),))
    one.keep("db/1", "web/1")
    other.keep("web/2", "proxy/1")
    settle([one, other])
    return one, other


def test_each_network_has_the_names_and_addresses_of_its_own_services() -> None:
    one, other = in_two_networks()
    assert_sound([one, other])
    back, front = (one.networks()[name] for name in ("back", "front"))
    assert {name for name, _ in back.names if name.isalpha()} == {"db", "web", "store"}
    assert {name for name, _ in front.names if name.isalpha()} == {"web", "proxy", "site"}
    assert dict(front.names)["tasks.web"] == (one.addresses("front")["web/1"], other.addresses("front")["web/2"])
    assert dict(back.names)["tasks.web"] == (one.addresses("back")["web/1"], other.addresses("back")["web/2"])
    assert (back.is_internal, front.is_internal) == (True, False)
    assert back.id != front.id


def test_a_host_has_only_the_networks_that_its_containers_are_in() -> None:
    (host,) = application([A], service("db", networks=("back",)), service("web", networks=("front",)))
    host.keep("db/1")
    host.claim()
    assert set(host.networks()) == {"back"}


def test_a_container_is_attached_to_each_network_and_the_external_one_comes_first() -> None:
    one, _ = in_two_networks()
    web = one.state.services["web"]
    places = attachments(ID, one.state, A, "web/1", web, 1420, {})
    assert [place.is_internal for place in places] == [False, True]
    assert [place.address for place in places] == [one.addresses(name)["web/1"] for name in ("front", "back")]


def test_a_container_is_not_listed_in_a_new_network_before_it_is_updated() -> None:
    (host,) = application([A], service("web", networks=("back",)), service("db", networks=("front",)))
    host.keep("web/1", "db/1")
    host.claim()
    wanted = spec(service("web", networks=("back", "front")), service("db", networks=("front",)))
    write(host.copy, lambda draft: draft.deploy(G2, wanted))
    host.claim()
    assert host.addresses("front")["web/1"]
    assert dict(host.networks()["front"].names)["tasks.web"] == ()
    assert dict(host.networks()["back"].names)["tasks.web"] == (host.addresses("back")["web/1"],)


def test_a_network_without_containers_is_removed() -> None:
    (host,) = application([A], service("web", networks=("back",)))
    host.keep("web/1")
    host.claim()
    write(host.copy, lambda draft: draft.deploy(G2, spec(service("web", networks=("front",)))))
    host.claim()
    assert set(host.networks()) == {"back", "front"}
    write(host.copy, lambda draft: draft.promise(promise(A, "web/1", generation=G2)))
    assert set(host.networks()) == {"front"}


# Aliases and DNS round robin


def test_an_alias_resolves_like_its_service_and_a_shared_alias_to_all_healthy_replicas() -> None:
    aliases = (Alias("all"), Alias("web"))
    (host,) = application(
        [A],
        service("db", aliases=(*aliases, Alias("Only"))),
        service("web", replicas=2, aliases=aliases),
    )
    host.keep("db/1", "web/1", "web/2")
    host.promise("web/2", PromiseState.FAILING)
    host.claim()
    names, addresses = dict(host.network().names), host.addresses()
    assert names["only"] == names["db"]
    assert names["all"] == (addresses["db/1"], addresses["web/1"])
    assert names["web"] == (host.network().virtual[1].address,), "a service name takes precedence over an alias"


def test_with_dnsrr_a_name_resolves_to_the_healthy_replicas() -> None:
    (host,) = application([A], service("db", replicas=2, endpoint_mode=EndpointMode.DNSRR))
    host.keep("db/1", "db/2")
    host.promise("db/1", PromiseState.FAILING)
    host.claim()
    assert dict(host.network().names)["db"] == (host.addresses()["db/2"],)
    assert host.network().virtual == ()


# Per-container DNS settings


def test_a_container_in_several_networks_resolves_the_names_of_all_of_them() -> None:
    one, _ = in_two_networks()
    back, front = (one.networks()[name] for name in ("back", "front"))
    db, web = (one.addresses("back")[slot] for slot in ("db/1", "web/1"))
    assert {client.address: client.networks for client in back.clients} == {db: (), web: (front.id,)}
    assert {client.address: client.networks for client in front.clients} == {
        one.addresses("front")["web/1"]: (back.id,)
    }


def test_a_link_resolves_only_for_the_linking_service_and_only_in_a_shared_network() -> None:
    links = (("Database", "db"), ("nobody", "lonely"))
    (host,) = application(
        [A],
        service("web", networks=("front", "middle"), links=links, dns=("192.0.2.53",)),
        service("db", networks=("back", "middle")),
        service("lonely", networks=("back",)),
    )
    host.keep("web/1", "db/1", "lonely/1")
    host.claim()
    found = host.networks()
    (client,) = found["front"].clients
    assert dict(client.names)["database"] == dict(found["middle"].names)["db"]
    assert "nobody" not in dict(client.names)
    assert client.resolvers == ("192.0.2.53",)
    assert client.names in [other.names for other in found["middle"].clients]
    assert not [other for other in found["back"].clients if "database" in dict(other.names)]


# Ingress ports


def test_an_ingress_port_reaches_healthy_replicas_from_members_without_a_container() -> None:
    web = service("web", networks=("back", "front"), ingress=(Port(80, host=8080),))
    one, other = application([A, B], web, service("db", networks=("back",)), networks=(Network("back", internal=True),))
    one.keep("web/1")
    settle([one, other])
    assert set(other.networks()) == {"front"}
    wanted = (Ingress(8080, "tcp", 80, (one.addresses("front")["web/1"],)),)
    assert other.networks()["front"].ingress == one.networks()["front"].ingress == wanted
    assert one.networks()["back"].ingress == ()
    one.promise("web/1", PromiseState.FAILING)
    assert one.networks()["front"].ingress == (Ingress(8080, "tcp", 80, ()),)


def test_a_host_with_a_conflicting_address_range_does_not_join_a_network_just_for_ingress() -> None:
    one, other = application([A, B], service("web", ingress=(Port(80, host=8080),)))
    one.keep("web/1")
    one.claim()
    other.occupied = tuple(one.state.network.allocation.ranges.values())
    settle([one, other])
    assert other.networks() == {}
    assert tuple(one.state.network.allocation.ranges.values()) == other.occupied
