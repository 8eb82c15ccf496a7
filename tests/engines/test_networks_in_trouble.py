"""Tests that private networks keep connecting the remaining containers while hosts, engines and agents fail."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import pytest

from tests.engines.applications import SLEEP, slots
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel, power_off
from tests.engines.networked import (
    DEPLOY_TIMEOUT_S,
    PORT,
    ROUTER,
    Inside,
    answering,
    anywhere,
    asking,
    service,
)
from tests.engines.requirement import postgresql

pytestmark = pytest.mark.engine

REPAIR_TIMEOUT_S = 60.0 + DEPLOY_TIMEOUT_S
EXPECTED = "has it from the database"
POSTGRESQL = "postgresql:gary"
OPEN = "select pid from pg_stat_activity where application_name = 'pgbench' order by pid"
DONE = "select count(*) from pgbench_history"
SERVE = """
initdb --auth=trust --no-sync /tmp/db && echo host all all all trust >>/tmp/db/pg_hba.conf
exec postgres -D /tmp/db -c listen_addresses='*' -c unix_socket_directories=/tmp -c jit=off -c fsync=off
"""


@pytest.mark.soak
def test_a_chain_of_services_recovers_when_the_middle_one_loses_its_host_or_is_cut_off(hosts: Cluster) -> None:
    """Prints the number of failed requests, which depends on the machine's load. ``pytest -rP`` shows it."""
    everyone = hosts.start_agents(5)
    web, db, *others = everyone
    elsewhere = tuple(f"node.hostname != {host.name}" for host in (web, db))
    relay = answering(f"echo $$(hostname) has it from $$(timeout 1 nc -w 1 db {PORT} </dev/null)")
    services = {
        "web": service(web, *asking("api")),
        "api": anywhere(*relay, constraints=elsewhere),
        "db": service(db, *answering("echo the database")),
    }
    hosts.deploy(web, {"name": "shop", "services": services})

    def home(left: Sequence[Host]) -> Host:
        (found,) = [host for host in left if "api/1" in hosts.running([host])[host.name]]
        return found

    asker = Inside(web, "web/1")

    def is_served(since: int) -> bool:
        return asker.answers(EXPECTED, since).good >= 10

    hosts.eventually(lambda: is_served(0), DEPLOY_TIMEOUT_S, "web reaches db through api")

    def recovers(what: str, happen: Callable[[], None], left: Sequence[Host]) -> None:
        begin = asker.asked_so_far()
        hosts.eventually(lambda: is_served(begin), DEPLOY_TIMEOUT_S, "requests flow")
        happen()
        hosts.eventually_each_once(["api/1"], DEPLOY_TIMEOUT_S, f"{what}: api runs once", on=left)
        since = asker.asked_so_far()
        hosts.eventually(lambda: is_served(since), DEPLOY_TIMEOUT_S, f"{what}: web reaches db through it")
        log = asker.answers(EXPECTED, begin)
        print(f"{what}: {log.failed} of {log.failed + log.good} failed, no answer for {log.outage_s:.1f} s")

    killed = home(others)
    others.remove(killed)
    recovers("host killed", killed.power_off, others)
    cut_off = home(others)
    recovers("host cut off", lambda: hosts.divide([cut_off]), [host for host in others if host is not cut_off])
    recovers("partition healed", hosts.unite, others)


@pytest.mark.soak
def test_connections_outlive_agents_and_dns_recovers_from_engine_restarts_and_a_flushed_firewall(
    hosts: Cluster,
) -> None:
    """Uses PostgreSQL and pgbench, which connects by name and exits if one of its connections breaks."""
    client, database, third = everyone = hosts.start_agents(3)
    archive = image_archive(*postgresql())
    in_parallel(lambda host: host.engine.import_image(archive, POSTGRESQL), everyone)
    services = {
        "client": service(client, *SLEEP, image=POSTGRESQL),
        "db": service(database, "sh", "-c", SERVE, image=POSTGRESQL) | {"user": "nobody"},
        "third": service(third, *SLEEP, image=POSTGRESQL),
    }
    hosts.deploy(client, {"name": "shop", "services": services})

    def query(container: Inside, sql: str, server: str = "db") -> str:
        line = f'timeout 10 psql -h {server} -U nobody -Atc "{sql}" postgres 2>/dev/null || true'
        return container.run("sh", "-c", line).strip()

    def is_answered(container: Inside) -> bool:
        return query(container, "select 6 * 7") == "42"

    asker, other = Inside(client, "client/1"), Inside(third, "third/1")

    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "the client reaches db")
    hosts.eventually(lambda: is_answered(other), DEPLOY_TIMEOUT_S, "the third container reaches db")
    third.machine.run(["ip", "netns", "exec", ROUTER, "nft", "flush", "ruleset"])
    for host in (client, database):
        host.machine.run(["iptables", "-F"])
        host.machine.run(["nft", "flush", "ruleset"])
    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "db is reachable without host firewall rules")

    def query_locally(sql: str) -> str:
        server = Inside(database, "db/1")
        return hosts.eventually(lambda: query(server, sql, "/tmp"), DEPLOY_TIMEOUT_S, "db responds locally")

    def works(why: str) -> None:
        before = int(query_locally(DONE))
        hosts.eventually(lambda: int(query_locally(DONE)) > before + 100, DEPLOY_TIMEOUT_S, why)

    pgbench = "pgbench --host=db --username=nobody postgres"
    asker.run("sh", "-c", f"{pgbench} --initialize --init-steps=tGp")
    asker.run("sh", "-c", f"{pgbench} --client=4 --rate=100 --time=900 >/dev/null 2>&1 &")
    works("connections are open")
    connections = query_locally(OPEN).split()
    assert len(connections) == 4
    for host in everyone:
        host.agent.kill()
    works("the connections work while the agents are down")
    in_parallel(lambda host: host.agent.start(), everyone)
    for container in (asker, Inside(database, "db/1")):
        hosts.eventually(partial(is_answered, container), DEPLOY_TIMEOUT_S, "the new agent has taken the network over")
    works("the connections work after the agents restart")
    assert query_locally(OPEN).split() == connections

    def restart(host: Host) -> None:
        host.engine.stop()
        host.engine.start()

    in_parallel(restart, (client, database))
    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "DNS works after the engines restart")
    hosts.eventually(lambda: is_answered(other), REPAIR_TIMEOUT_S, "the router's firewall is repaired")


@pytest.mark.soak
def test_twenty_replicas_that_fail_over_to_one_host_are_all_reached_by_name(hosts: Cluster) -> None:
    last, *others = hosts.start_agents(3)
    services = {"client": service(last, *SLEEP), "web": anywhere(*answering("hostname"), replicas=20)}
    hosts.deploy(last, {"name": "shop", "services": services})
    power_off(others)
    hosts.eventually_each_once(["client/1", *slots(20)], DEPLOY_TIMEOUT_S, "all run on the last host", on=[last])

    client = Inside(last, "client/1")

    def reached() -> bool:
        return len(set(in_parallel(client.asked, [f"web.{index}" for index in range(1, 21)])) - {""}) == 20

    hosts.eventually(reached, DEPLOY_TIMEOUT_S, "each is reached by its own name")
    hosts.eventually(
        lambda: len(client.looked_up("tasks.web")) == 20,
        DEPLOY_TIMEOUT_S,
        "tasks.web resolves to all replicas",
    )
    hosts.eventually(lambda: client.asked("web"), DEPLOY_TIMEOUT_S, "the service answers")
