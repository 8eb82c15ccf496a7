"""The decisions of ``gary setup``. ``tests/installing`` runs it on hosts."""

import json
import shlex
from dataclasses import replace
from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary import __version__
from gary.cli.setup.facts import Agent, DeadNode, HostFacts, Port, parse_facts
from gary.cli.setup.firewall_rules import firewall_rules
from gary.cli.setup.peer_addresses import ELSEWHERE, choose_addresses
from gary.cli.setup.plan import Wishes, absent_nodes, has_begun, involved, leavers, plan
from gary.cli.setup.replacements import predecessors
from gary.cli.setup.uninstalling import replicated_data_notes
from gary.model.errors import CommandError
from tests.simulations.support import cluster_of

PORTS = (Port("tcp", 7946), Port("tcp", 7947), Port("tcp", 7948), Port("udp", 51820))
FACTS = "name system systemd docker package other_install state settings addresses listening groups socket_group"
BARE = dict.fromkeys([*FACTS.split(), "version", "nodes", "ps"], "") | {"name": "a", "systemd": "yes"}


def running(name, cluster="one", peers=(), deployments=(), ip="10.0.0.1", **more):
    agent = Agent(name, cluster, ip, frozenset(peers), deployments)
    return HostFacts(name, **{"version": __version__, "has_state": True, "lacks_docker": False, "agent": agent, **more})


def steps(*hosts, **wishes):
    plans = plan(hosts, Wishes(**wishes))
    return {name: list(planned.steps()) for name, planned in plans.items()}


def parsed(**found):
    return parse_facts("".join(f"{name}\0{value}\0" for name, value in (BARE | found).items()), "root", "")


def test_a_new_host_joins_the_host_that_is_in_use_and_keeps_its_docker():
    new = HostFacts("new", lacks_docker=False)
    assert steps(new, running("old", deployments=("shop",))) == {
        "new": [f"install Gary {__version__}", "join old"],
        "old": [],
    }


def test_a_voter_gets_no_docker_and_a_node_with_work_does_not_become_one():
    member, voters = running("old", peers="x"), frozenset({"pi"})
    only_vote, *rest = steps(member, HostFacts("pi"), voters=voters)["pi"]
    assert (only_vote[:9], rest) == ("only vote", [f"install Gary {__version__}", "join old"])
    assert not parsed(settings="vote_only = true").lacks_docker
    assert steps(member, running("pi", peers="x", only_votes=True), voters=voters)["pi"] == []
    with pytest.raises(CommandError, match="cannot only vote"):
        steps(member, running("pi", peers="x"), voters=voters)
    with pytest.raises(CommandError, match="without a cluster"):
        steps(HostFacts("pi"), voters=voters)


def test_a_context_never_gets_hosts_of_two_clusters():
    remembered, new = running("remembered", is_chosen=False), HostFacts("new")
    with pytest.raises(CommandError, match="is in another cluster"):
        steps(remembered, running("foreign", "two", peers="x"))
    member = running("member", "two", peers="x", is_chosen=False)
    assert involved([remembered, member, new]) == [member, new]


@given(st.lists(st.tuples(st.sampled_from("xy"), st.booleans(), st.booleans()), min_size=1, max_size=5))
def test_a_host_with_peers_or_applications_never_joins_and_no_two_clusters_remain(states):
    hosts = [
        running(str(index), cluster, ["peer"] * has_peers, ("shop",) * has_data)
        for index, (cluster, has_peers, has_data) in enumerate(states)
    ]
    in_use = [host for host in hosts if host.agent.is_in_use]
    if len({host.agent.cluster for host in in_use}) > 1:
        with pytest.raises(CommandError, match="cannot join"):
            steps(*hosts)
    else:
        assert [name for name, own in steps(*hosts).items() if not own] == [host.name for host in in_use or hosts[:1]]


@pytest.mark.parametrize(
    ("host", "reason"),
    [
        (HostFacts("a", system="debian 11"), "not Debian 12"),
        (HostFacts("a", system="ubuntu 20.04"), "not Debian 12"),
        (HostFacts("a", system="fedora 43"), "not Debian 12"),
        (HostFacts("a", has_systemd=False), "systemd"),
        (HostFacts("a", package="99.0"), "it has Gary 99.0"),
        (HostFacts("a", ports=PORTS, taken_ports=frozenset([PORTS[0]])), "another program uses TCP 7946"),
        (running("a", version="0.2.0", other_install="/usr/local/bin/gary"), "not from the Debian package"),
        (running("a", version="0.14.0"), "it has Gary 0.14.0"),
    ],
)
def test_a_host_that_cannot_be_set_up_is_refused_with_the_reason(host, reason):
    with pytest.raises(CommandError, match=reason):
        steps(host)


@pytest.mark.parametrize(
    ("system", "python"),
    [("debian 13", "python3"), ("debian", "python3"), ("ubuntu 22.04", "python3.11"), ("ubuntu 26.04", "python3")],
)
def test_a_supported_system_gets_a_supported_python(system, python):
    host = HostFacts("a", system=system)
    assert (steps(host)["a"][0], host.python) == ("install Docker", python)


def member(name, version="0.18.0", peers="abc", **more):
    agent = Agent(name, "one", "10.0.0.1", frozenset(peers) - {name}, names={peer: peer for peer in peers})
    return running(name, version=version, agent=agent, **more)


def stopped(name, version="0.18.0", **more):
    return HostFacts(name, version=version, has_state=True, **more)


def restarting_together(*hosts):
    plans = plan(hosts, Wishes(may_upgrade=True, accepts_problems=True))
    return "".join(name for name, planned in plans.items() if planned.changes_format)


@pytest.mark.parametrize(
    "hosts",
    [
        [member("a"), member("b")],
        [member("a"), stopped("b")],
        [member("a"), member("b"), member("c", is_chosen=False)],
        [member("a"), member("b"), HostFacts("c")],
        [member("c", peers="c", is_chosen=False), HostFacts("new")],
    ],
    ids=["down", "down and stopped", "not listed", "reinstalled", "a new host"],
)
def test_no_node_is_left_with_an_older_format(hosts):
    hosts = [replace(host, agent=host.agent and replace(host.agent, deployments=("shop",))) for host in hosts]
    with pytest.raises(CommandError, match="without c: the cluster has") as refused:
        restarting_together(*hosts)
    assert "gary expel" in refused.value.hint


def test_all_nodes_with_an_older_format_restart_together_also_if_they_are_stopped():
    assert restarting_together(member("a"), member("b", "0.17.0"), stopped("c", "0.2.0")) == "abc"
    assert restarting_together(member("a", peers="ab"), member("b", peers="ab")) == "ab"


def test_an_interrupted_upgrade_continues_with_the_agents_that_are_still_old():
    assert not has_begun([member("a"), member("b"), running("alone", has_new_package=True)])
    assert has_begun([member("a"), member("b", has_new_package=True)])
    assert has_begun([member("a"), stopped("b", __version__, has_new_package=True)])
    assert restarting_together(member("a", __version__), member("b")) == "b"


def test_a_node_is_absent_unless_its_host_answers():
    assert absent_nodes([member("a", peers="abcd"), member("b", peers="abe"), stopped("c")]) == ["d", "e"]


def test_hosts_leave_only_if_their_cluster_has_other_live_nodes():
    a, b = running("a", peers="bc"), running("b", peers="ac")
    assert leavers([a, b]) == ["a", "b"]
    assert leavers([a, b, running("c", peers="ab")]) == []
    assert leavers([replace(host, agent=replace(host.agent, dead_peers=frozenset("c"))) for host in (a, b)]) == []


def test_the_settings_of_a_host_decide_its_ports_and_address():
    host = parsed(settings='\ufeffadvertise = "[fd00::1]:8000"\r\nnetwork_port = 0\r\nname = "b"\r\n')
    assert (host.name, host.fixed_ip, [port.number for port in host.ports]) == ("b", "fd00::1", [8000, 8001, 8002])


def test_a_node_that_restarts_while_its_peers_are_down_is_still_in_use():
    cluster = cluster_of(2, seed=1)
    first, second = cluster.hosts
    peer = second.node
    cluster.kill(second)
    cluster.restart(first)
    cluster.run(30.0)
    found = {name: json.dumps(cluster.answer(first, name)) for name in ("version", "nodes", "ps")}
    agent = parsed(**found).agent
    assert agent.peers == agent.dead_peers == {peer}


def test_an_interrupted_installation_is_repeated():
    version = json.dumps({"version": __version__})
    assert parsed(package=f"installed {__version__}", version=version).version == __version__
    assert parsed(package=f"half-configured {__version__}", version=version).version == ""
    old = parsed(package=f"half-configured {__version__}", version=json.dumps({"version": "0.18.0"}))
    assert (old.version, old.has_new_package) == ("0.18.0", False)


@given(st.dictionaries(st.sampled_from(list(BARE)), st.text() | st.sampled_from(["[1]", '{"node": 1}', "bind = 1"])))
def test_any_output_of_a_host_gives_facts_or_a_clear_error(found):
    try:
        outcome = parsed(**found)
    except CommandError as error:
        outcome = error
    assert isinstance(outcome, HostFacts | CommandError)


def networked(number, *prefixes, ssh=0):
    """Return a host with an address after each prefix, and its routes. The first of each version has the default."""
    ips = {f"{prefix}{number}": f"eth{index}" for index, prefix in enumerate(prefixes)}
    routes = {}
    for target in (*ELSEWHERE, "198.51.100.1", "10.0.0.1", "2a01::1"):
        own = [ip for ip in ips if (":" in ip) == (":" in target)]
        if source := next((ip for ip in own if ip[:-1] == target[:-1]), own[0] if own else ""):
            routes[target] = json.dumps([{"prefsrc": source, "dev": ips[source]}])
    return HostFacts(f"node-{number}", ips=ips, ssh_ip=list(ips)[ssh]), routes


def addresses(*pairs, subnet=None):
    hosts = [host for host, _ in pairs]
    routes = {host.name: own for host, own in pairs}
    return list(choose_addresses(hosts, hosts[0], routes, subnet and ip_network(subnet)).values())


ALL = ("198.51.100.", "10.0.0.", "2a01::")


@pytest.mark.parametrize(
    ("ssh", "subnet", "prefix"), [(0, None, ALL[0]), (1, None, ALL[1]), (2, None, ALL[0]), (0, "10.0.0.0/8", ALL[1])]
)
def test_hosts_use_the_subnet_or_the_network_of_ssh_and_prefer_ipv4(ssh, subnet, prefix):
    assert addresses(networked(1, *ALL, ssh=ssh), networked(2, *ALL), subnet=subnet) == [f"{prefix}1", f"{prefix}2"]


def test_hosts_use_ipv6_if_one_lacks_ipv4_and_avoid_temporary_addresses():
    host, routes = networked(2, "2a01::")
    routes["2a01::1"] = json.dumps([{"prefsrc": "2a01::abcd", "dev": "eth0"}])
    assert addresses(networked(1, *ALL), (host, routes)) == ["2a01::1", "2a01::2"]


def test_a_new_host_uses_the_network_of_the_cluster():
    host, routes = networked(1, *ALL)
    member = replace(host, agent=running("node-1", peers="x").agent)
    assert addresses((member, routes), networked(2, *ALL)) == ["10.0.0.1", "10.0.0.2"]


def test_hosts_without_a_common_network_are_refused():
    host, routes = networked(1, "10.0.0.")
    with pytest.raises(CommandError, match="behind NAT"):
        addresses((host, routes), (replace(host, name="other"), routes))
    with pytest.raises(CommandError, match="node-2 cannot reach node-1"):
        addresses((host, routes), networked(2, "2a01::"))


@pytest.mark.parametrize(
    ("active", "peer", "first"),
    [
        ("ufw", "10.0.0.2", "ufw allow proto tcp from 10.0.0.2 to any port 7946,7947,7948"),
        ("firewalld", "fd00::2", "firewall-cmd --permanent --add-rich-rule rule family=ipv6 source address=fd00::2 "),
        ("none", "fd00::2", "ip6tables -I INPUT -s fd00::2 -p tcp -m multiport --dports 7946,7947,7948 -j ACCEPT"),
    ],
)
def test_the_rules_are_for_the_firewall_that_is_active(active, peer, first):
    rules = list(firewall_rules({"ufw": "", "firewalld": "", "chains": "", active: "yes"}, [peer], PORTS))
    assert " ".join(shlex.split(rules[0])).startswith(first)
    assert "51820" in " ".join(rules)


def test_the_uninstall_plan_names_the_commands_for_the_replicated_data_that_stays_behind():
    stores = [
        {"deployment": "shop", "has_live_data": True},
        {"deployment": "removed", "has_live_data": None},
        {"deployment": "copied", "has_live_data": False},
    ]
    host = parsed(
        version=json.dumps({"node": "a", "cluster": "one"}),
        nodes=json.dumps(
            {"nodes": [{"self": True, "node": "a", "name": "a", "status": "alive", "address": "10.0.0.1:7946"}]}
        ),
        ps=json.dumps({"deployments": [{"name": "shop"}, {"name": "copied"}]}),
        volumes=json.dumps({"stores": stores}),
    )
    commands = ["  gary export-data removed", "  gary remove shop", "  gary export-data shop"]
    assert replicated_data_notes([host], leaving=())[1:] == commands
    assert replicated_data_notes([host], leaving=[host.name])[1:] == commands[:1]
    assert replicated_data_notes([running("node-2")], leaving=()) == []


def test_only_a_node_with_the_hosts_name_that_no_agent_reaches_is_replaced():
    old, other = DeadNode("old", "a", "10.0.0.1"), DeadNode("other", "c", "10.0.0.1")
    dead = frozenset({"old", "other"})
    member = running("b", agent=Agent("b", "one", "10.0.0.2", dead, dead_peers=dead, dead_nodes=(old, other)))
    new = HostFacts("a", ssh_ip="10.0.0.1")
    assert predecessors(new, [new, member]) == [old]
    assert predecessors(new, [new, member, running("d", peers=["old"])]) == []
    for itself in (replace(new, has_state=True), running("a", agent=Agent("old", "one", "10.0.0.1"))):
        assert predecessors(itself, [itself, member]) == []


@pytest.mark.parametrize(
    ("system", "restic", "is_told"),
    [
        ("ubuntu 22.04", "", True),
        ("ubuntu 22.04", "restic 0.12.1 compiled with go1.18.1", True),
        ("ubuntu 22.04", "restic 0.18.0 compiled with go1.24.1", False),
        ("debian 12", "", False),
    ],
)
def test_the_plan_says_if_restic_is_too_old_for_backups(system, restic, is_told):
    assert any("restic" in step for step in steps(parsed(system=system, restic=restic))["a"]) == is_told
