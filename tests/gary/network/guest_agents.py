"""Runs three agents with their engines in the guest of ``test_debian_kernel.py``."""

from __future__ import annotations

from tests.engines import agents, engines, hosts
from tests.engines.host_faults import broken_path
from tests.engines.networked import ROUTER, Inside, answering, service

PATIENCE_S = 600.0
SLEEP = ("sleep", "100000")


def main() -> None:
    agents.START_TIMEOUT_S = engines.START_TIMEOUT_S = hosts.JOIN_TIMEOUT_S = PATIENCE_S
    with hosts.cluster(3) as cluster:
        first, second, third = cluster.start_agents(3)
        services = {"client": service(first, *SLEEP), "idle": service(second, *SLEEP)}
        file = cluster.write({"name": "shop", "services": services | {"web": service(third, *answering("echo hello"))}})
        first.agent.run("deploy", "--detach", str(file), timeout_s=PATIENCE_S)
        cluster.eventually(lambda: first.running() and third.running(), PATIENCE_S, "the containers run")
        client = Inside(first, "client/1")

        def wait_for_answer(why: str) -> None:
            cluster.eventually(lambda: client.asked("web", 10) == "hello", PATIENCE_S, why)
            print(why, flush=True)

        def subnets_by_peer() -> list[int]:
            rows = first.machine.run(["ip", "netns", "exec", ROUTER, "wg", "show", f"{ROUTER}0", "allowed-ips"])
            return sorted(row.count(" 10.") + row.count("\t10.") for row in rows.splitlines())

        wait_for_answer("the direct path works")
        assert subnets_by_peer() == [1, 1]
        with broken_path(first, third):
            cluster.eventually(lambda: subnets_by_peer() == [0, 2], PATIENCE_S, "a relay is chosen")
            wait_for_answer("the relay works")
        cluster.eventually(lambda: subnets_by_peer() == [1, 1], PATIENCE_S, "the relay is no longer used")
        first.machine.run(["sh", "-ec", f"nft flush ruleset; ip -netns {ROUTER} link delete {ROUTER}0"])
        wait_for_answer("the tunnel is repaired")


if __name__ == "__main__":
    main()
