"""A journey in which agents are killed, a host is cut off, and one loses power. ``web`` stays on h1; ``db`` moves."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import pytest

from tests.engines.applications import SLEEP
from tests.engines.canaries import canary, found
from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.networked import (
    DEPLOY_TIMEOUT_S,
    PATIENCE_S,
    PORT,
    Inside,
    answering,
    anywhere,
    reaches,
    response_to,
    service,
)
from tests.engines.outside import in_namespace
from tests.engines.planted import host_data
from tests.inboxes import Inbox, mail_server, webhook

pytestmark = pytest.mark.engine


@dataclass(frozen=True)
class Shop:
    """``virtual`` is the address that the name ``db`` had at first."""

    cluster: Cluster
    nodes: list[Host]
    outside: Host
    web: Inside
    virtual: str

    @property
    def live(self) -> list[Host]:
        return [host for host in self.nodes if host.is_on]

    @property
    def home(self) -> Host:
        (host,) = (host for host in self.nodes[1:] if host.running())
        return host

    def wait_until_whole(self) -> None:
        def is_whole() -> bool:
            states = (host.agent.ask("/v1/deployments/shop")["state"] for host in self.nodes)
            return all(self.cluster.sees(host, self.nodes) for host in self.nodes) and set(states) == {"whole"}

        self.cluster.eventually(is_whole, DEPLOY_TIMEOUT_S, "shop is whole")

    def wait_until_each_member_forwards(self) -> None:
        def forwards(host: Host) -> bool:
            return response_to(self.outside, host.ip, 8080) == "db"

        self.cluster.eventually(lambda: all(in_parallel(forwards, self.live)), DEPLOY_TIMEOUT_S, "all ports answer")


@pytest.fixture(scope="module")
def shop(shared_hosts: Cluster) -> Shop:
    front, *_ = nodes = shared_hosts.start_agents(3)
    db = anywhere(*answering("echo db"), constraints=(f"node.hostname != {front.name}",))
    db["ports"] = [{"target": PORT, "published": 8080, "mode": "ingress"}]
    shared_hosts.deploy(front, {"name": "shop", "services": {"web": service(front, *SLEEP), "db": db}})
    web = Inside(front, "web/1")
    reaches(shared_hosts, web, "db", "db")
    (virtual,) = web.looked_up("db")
    return Shop(shared_hosts, nodes, shared_hosts.hosts[3], web, virtual)


def test_each_member_answers_at_an_ingress_port(shop: Shop) -> None:
    shop.wait_until_each_member_forwards()


def test_containers_and_their_names_outlive_the_agents(shop: Shop) -> None:
    before = shop.cluster.placed()
    for host in shop.nodes:
        host.agent.kill()
    answers = {shop.web.asked("db", PATIENCE_S)}
    in_parallel(lambda host: host.agent.start(), shop.nodes)
    answers.add(shop.web.asked(shop.virtual, PATIENCE_S))
    shop.wait_until_whole()
    assert answers == {"db"}
    shop.cluster.eventually(lambda: shop.cluster.placed() == before, DEPLOY_TIMEOUT_S, "nothing was restarted")


def test_a_host_that_is_cut_off_keeps_its_replica_and_one_of_the_two_stops_when_it_returns(shop: Shop) -> None:
    hosts, cut_off, before = shop.cluster, shop.home, shop.cluster.placed()
    cut_off.cut()
    try:
        present = [host for host in shop.nodes if host is not cut_off]
        hosts.eventually_each_once(["db/1", "web/1"], DEPLOY_TIMEOUT_S, f"both run without {cut_off}", on=present)
        meanwhile = hosts.placed()
    finally:
        cut_off.restore()
    assert set(before) < set(meanwhile), "no container was stopped or restarted"
    shop.wait_until_whole()
    hosts.eventually_each_once(["db/1", "web/1"], DEPLOY_TIMEOUT_S, "the duplicate is stopped")
    assert set(hosts.placed()) < set(meanwhile), "nothing was restarted"


@dataclass(frozen=True)
class Receivers:
    """``secrets`` has a part of each URL. ``output`` is all that the commands have printed."""

    inboxes: tuple[Inbox, ...]
    secrets: dict[str, str]
    output: str
    since_s: float


@pytest.fixture(scope="module")
def receivers(shop: Shop) -> Iterator[Receivers]:
    server, opener, since_s = shop.outside.ip, partial(in_namespace, shop.outside.machine.network), time.time()
    secrets = {where: canary(where) for where in ("hook", "mail", "dead")}
    with webhook(server, opener) as hook, mail_server(server, opener) as mail:
        urls = {
            "hook": f"http://{server}:{hook.port}/{secrets['hook']}",
            "mail": f"mailto://{server}:{mail.port}?from=gary@example.org&to={secrets['mail']}@example.org",
            "dead": f"json://{server}:1/{secrets['dead']}",
        }
        notify = partial(shop.nodes[0].agent.run, "notify")
        results = [notify("add", "--name", name, stdin=f"{url}\n") for name, url in urls.items()]
        results += [notify("add", "--json", stdin=f"syslog://{secrets['dead']}"), notify("list", "--json")]
        assert [done.exit_code for done in results] == [0, 0, 0, 2, 0], results
        yield Receivers((hook, mail), secrets, str(results), since_s)


@pytest.fixture(scope="module")
def lost(shop: Shop, receivers: Receivers) -> Host:
    """The host of ``db``, after its power loss."""
    home = shop.home
    home.power_off()
    return home


def test_a_test_notification_says_which_receivers_it_has_reached(shop: Shop, receivers: Receivers) -> None:
    done = shop.nodes[0].agent.run("notify", "test")
    lines = ["dead: cannot send from h1: connection refused", "hook: sent from h1", "mail: sent from h1"]
    assert (done.exit_code, done.output.splitlines()) == (1, lines)
    assert found(receivers.secrets, done.talk.encode()) == []


@pytest.mark.usefixtures("lost")
def test_a_name_its_address_and_an_ingress_port_follow_a_replica_after_a_power_loss(shop: Shop) -> None:
    reaches(shop.cluster, shop.web, "db", "db")
    reaches(shop.cluster, shop.web, shop.virtual, "db")
    shop.wait_until_each_member_forwards()


def test_a_power_loss_is_reported_by_webhook_and_mail(shop: Shop, receivers: Receivers, lost: Host) -> None:
    for inbox in receivers.inboxes:
        letter = shop.cluster.eventually(partial(inbox.find, f"{lost.name} is down"), DEPLOY_TIMEOUT_S, "a message")
        assert "Run: gary nodes" in letter.body
        assert found(receivers.secrets, letter.to.encode())


@pytest.mark.usefixtures("lost")
def test_no_url_of_a_receiver_leaks_even_if_it_fails(shop: Shop, receivers: Receivers) -> None:
    def logs() -> bytes:
        return b"".join(host.agent.log.read_bytes() for host in shop.live)

    failure = b"cannot send to the receiver dead: connection refused"
    shop.cluster.eventually(lambda: failure in logs(), DEPLOY_TIMEOUT_S, "the failure is logged")
    outputs = {f"{where} of {host}": data for host in shop.live for where, data in host_data(host, receivers.since_s)}
    outputs |= {"logs": logs(), "commands": receivers.output.encode()}
    assert {where: seen for where, data in outputs.items() if (seen := found(receivers.secrets, data))} == {}
