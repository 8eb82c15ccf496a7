"""A failover on small hosts does not take down the applications that run there."""

from pathlib import Path

import pytest

from gary.runtime.linux.container_memory import VICTIM_SCORE
from tests.engines.applications import application
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, cluster, in_parallel
from tests.engines.small_hosts import CGROUPS, MEMORY_BYTES

pytestmark = [pytest.mark.engine, pytest.mark.soak]

MIB = 2**20
LOST = ("one", "two", "three", "four")


def large(name, replicas=1, *constraints, mib=250):
    """``dd`` keeps its buffer, because nothing reads the pipe."""
    command = ("sh", "-c", f"dd if=/dev/zero bs={mib}M count=1 | sleep 1000000")
    return application(replicas, name=name, command=command, constraints=constraints)


def containers(host):
    return [each.parent for each in (CGROUPS / "memory" / host.limits.name).glob("?" * 64 + "/cgroup.procs")]


def scores(container):
    pids = (container / "cgroup.procs").read_text().split()
    return sorted({int(Path("/proc", pid, "oom_score_adj").read_text()) for pid in pids})


def test_the_loss_of_a_full_host_is_predicted_and_kills_no_neighbour():
    with cluster(3, is_small=True) as hosts:
        limit = CGROUPS / "memory" / hosts.hosts[0].limits.name / "memory.limit_in_bytes"
        limit.write_text(str(2 * MEMORY_BYTES))  # Four such applications do not fit on one small host.
        full, *survivors = hosts.start_agents(3)
        agent = survivors[0].agent
        files = [large(name, 1, "node.hostname == h1") for name in LOST]
        near = large("near", 2, "node.hostname != h1", mib=330)
        near["services"]["web"]["deploy"]["placement"]["max_replicas_per_node"] = 1  # Even if an offer is late.
        in_parallel(lambda file: hosts.deploy(full, file), [*files, near])
        in_parallel(lambda name: hosts.deploy(full, large(name)), LOST)
        neighbours = hosts.placed(survivors)
        assert len(neighbours) == 2

        def is_measured():
            needs = (agent.ask(f"/v1/deployments/{name}/placement")["slots"][0]["memory"] for name in LOST)
            rooms = (node["measured_memory"] for node in agent.ask("/v1/nodes")["nodes"] if node["name"] != "h1")
            return all(n["expected_bytes"] > 200 * MIB for n in needs) and all(
                r["free_bytes"] < 510 * MIB for r in rooms
            )

        hosts.eventually(is_measured, 40.0, "the applications are measured")
        counts = agent.run("what-if", "h1", "--json").json()["counts"]
        assert (counts["moves"], counts["does_not_fit"]) == (2, 2)

        def waiting():
            rows = ((name, row) for name in LOST for row in agent.ask(f"/v1/deployments/{name}")["problems"])
            return [name for name, row in rows if row["code"] == "waiting_for_memory"]

        def kills():
            return {id for host in survivors for id, count in host.limits.oom_kills().items() if count}

        protected = {"system", *(each.name for host in survivors for each in containers(host))}
        full.power_off()
        hosts.eventually(lambda: hosts.count(survivors) == 4 and len(waiting()) == 2, TAKE_OVER_TIMEOUT_S, "two wait")
        ranked = [[0], [VICTIM_SCORE]]
        hosts.eventually(lambda: all(sorted(map(scores, containers(h))) == ranked for h in survivors), 10.0, "scores")
        hosts.always(lambda: hosts.count(survivors) == 4 and not kills(), 2.0, "nothing is killed")

        for host in survivors:
            host.limits.shift_oom_scores()
        agent.gary("accept", f"{waiting()[0]}/web/1", "--low-memory")
        assert hosts.eventually(kills, 30.0, "the override exhausts a host").isdisjoint(protected)
        assert set(neighbours) <= set(hosts.placed(survivors))


def starting_first(version):
    file = large("mid", mib=180)
    web = file["services"]["web"]
    del web["network_mode"]
    web["command"][2] = f"echo score $$(cat /proc/self/oom_score_adj) of {version}; {web['command'][2]}"
    web["deploy"]["update_config"] = {"order": "start-first"}
    return file


def test_neither_an_update_nor_an_added_replica_kills_a_neighbour():
    with cluster(1, is_small=True) as hosts:
        (host,) = hosts.start_agents(1)
        agent = host.agent

        def is_measured(name):
            return agent.ask(f"/v1/deployments/{name}/placement")["slots"][0]["memory"]["expected_bytes"] > 170 * MIB

        def kills():
            return {id for id, count in host.limits.oom_kills().items() if count}

        hosts.deploy(host, starting_first(1))
        hosts.deploy(host, starting_first(2))
        assert f"score {VICTIM_SCORE} of 2" in agent.run("logs", "mid").output
        hosts.eventually(lambda: [*map(scores, containers(host))] == [[0]], 30.0, "the score ends with the overlap")
        hosts.deploy(host, large("near", mib=450))
        hosts.eventually(lambda: is_measured("near") and is_measured("mid"), 40.0, "the applications are measured")
        host.limits.shift_oom_scores()
        hosts.deploy(host, starting_first(3))
        assert "cannot use start-first: h1 has too little free memory" in agent.run("events", "mid").output

        host.limits.shift_oom_scores()
        protected = {"system", *(each.name for each in containers(host))}
        assert "gary accept mid/web/2 --low-memory" in agent.run("scale", "mid", "web=2", "--timeout", "5").talk
        assert "/ 900 MiB" in agent.run("stats", "--no-stream").output
        assert (len(containers(host)), kills()) == (2, set())
        agent.gary("accept", "mid/web/2", "--low-memory")
        assert hosts.eventually(kills, 30.0, "the override exhausts the host").isdisjoint(protected)
        assert f"score {VICTIM_SCORE} of 3" in agent.run("logs", "mid").output
