"""Private networks while hosts, engines and agents come and go: who is left goes on reaching who is left."""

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


def test_a_chain_of_services_holds_while_the_middle_one_loses_its_host_and_is_cut_off(hosts: Cluster) -> None:
    """It prints how many requests failed, which ``pytest -rP`` shows. That depends on how busy the machine is."""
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

    def goes_on(since: int) -> bool:
        return asker.answers(EXPECTED, since).good >= 10

    hosts.eventually(lambda: goes_on(0), DEPLOY_TIMEOUT_S, "web reaches db through api")

    def recovers(what: str, happen: Callable[[], None], left: Sequence[Host]) -> None:
        begin = asker.asked_so_far()
        hosts.eventually(lambda: goes_on(begin), DEPLOY_TIMEOUT_S, "requests flow")
        happen()
        hosts.eventually_each_once(["api/1"], DEPLOY_TIMEOUT_S, f"{what}: api runs once", on=left)
        since = asker.asked_so_far()
        hosts.eventually(lambda: goes_on(since), DEPLOY_TIMEOUT_S, f"{what}: web reaches db through it")
        noted = asker.answers(EXPECTED, begin)
        print(f"{what}: {noted.failed} of {noted.failed + noted.good} failed, no answer for {noted.outage_s:.1f} s")

    killed = home(others)
    others.remove(killed)
    recovers("host killed", killed.power_off, others)
    cut_off = home(others)
    recovers("host cut off", lambda: hosts.divide([cut_off]), [host for host in others if host is not cut_off])
    recovers("partition healed", hosts.unite, others)


def test_connections_outlive_agents_and_names_come_back_with_engines_and_after_a_flushed_firewall(
    hosts: Cluster,
) -> None:
    """With PostgreSQL, and a program that opens its connections by name and ends when one of them breaks."""
    client, database, third = everyone = hosts.start_agents(3)
    archive = image_archive(*postgresql())
    in_parallel(lambda host: host.engine.import_image(archive, POSTGRESQL), everyone)
    services = {
        "client": service(client, *SLEEP, image=POSTGRESQL),
        "db": service(database, "sh", "-c", SERVE, image=POSTGRESQL) | {"user": "nobody"},
        "third": service(third, *SLEEP, image=POSTGRESQL),
    }
    hosts.deploy(client, {"name": "shop", "services": services})

    def told(container: Inside, question: str, server: str = "db") -> str:
        line = f'timeout 10 psql -h {server} -U nobody -Atc "{question}" postgres 2>/dev/null || true'
        return container.run("sh", "-c", line).strip()

    def is_answered(container: Inside) -> bool:
        return told(container, "select 6 * 7") == "42"

    asker, other = Inside(client, "client/1"), Inside(third, "third/1")

    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "the client reaches db")
    hosts.eventually(lambda: is_answered(other), DEPLOY_TIMEOUT_S, "the third one, too")
    third.machine.run(["ip", "netns", "exec", ROUTER, "nft", "flush", "ruleset"])
    for host in (client, database):
        host.machine.run(["iptables", "-F"])
        host.machine.run(["nft", "flush", "ruleset"])
    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "the hosts' own firewalls have no part in it")

    def noted(question: str) -> str:
        server = Inside(database, "db/1")
        return hosts.eventually(lambda: told(server, question, "/tmp"), DEPLOY_TIMEOUT_S, "db answers at home")

    def works(why: str) -> None:
        before = int(noted(DONE))
        hosts.eventually(lambda: int(noted(DONE)) > before + 100, DEPLOY_TIMEOUT_S, why)

    pgbench = "pgbench --host=db --username=nobody postgres"
    asker.run("sh", "-c", f"{pgbench} --initialize --init-steps=tGp")
    asker.run("sh", "-c", f"{pgbench} --client=4 --rate=100 --time=900 >/dev/null 2>&1 &")
    works("connections are open")
    connections = noted(OPEN).split()
    assert len(connections) == 4
    for host in everyone:
        host.agent.kill()
    works("they are used while nobody looks after the network")
    in_parallel(lambda host: host.agent.start(), everyone)
    for container in (asker, Inside(database, "db/1")):
        hosts.eventually(partial(is_answered, container), DEPLOY_TIMEOUT_S, "the new agent has taken the network over")
    works("they are used afterwards")
    assert noted(OPEN).split() == connections

    def restart(host: Host) -> None:
        host.engine.stop()
        host.engine.start()

    in_parallel(restart, (client, database))
    hosts.eventually(lambda: is_answered(asker), DEPLOY_TIMEOUT_S, "names are known after the engines' start")
    hosts.eventually(lambda: is_answered(other), REPAIR_TIMEOUT_S, "the router's firewall is repaired")


@pytest.mark.soak
def test_twenty_replicas_that_end_on_one_host_are_all_reached_by_name(hosts: Cluster) -> None:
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
        "they have a name together",
    )
    hosts.eventually(lambda: client.asked("web"), DEPLOY_TIMEOUT_S, "the service answers")
