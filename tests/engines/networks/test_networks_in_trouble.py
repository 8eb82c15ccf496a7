"""Tests that private networks keep connecting the remaining containers while hosts, engines and agents fail."""

from __future__ import annotations

from functools import partial

import pytest

from tests.engines.applications import SLEEP, slots
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, in_parallel, power_off
from tests.engines.networked import (
    DEPLOY_TIMEOUT_S,
    ROUTER,
    Inside,
    answering,
    anywhere,
    service,
)
from tests.engines.requirement import postgresql

pytestmark = [pytest.mark.engine, pytest.mark.soak]

REPAIR_TIMEOUT_S = 60.0 + DEPLOY_TIMEOUT_S
POSTGRESQL = "postgresql:gary"
OPEN = "select pid from pg_stat_activity where application_name = 'pgbench' order by pid"
DONE = "select count(*) from pgbench_history"
SERVE = """
initdb --auth=trust --no-sync /tmp/db && echo host all all all trust >>/tmp/db/pg_hba.conf
exec postgres -D /tmp/db -c listen_addresses='*' -c unix_socket_directories=/tmp -c jit=off -c fsync=off
"""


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
