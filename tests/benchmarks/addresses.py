"""Measures how long a client that knows only a floating address goes unserved, with Gary and with keepalived.

    python -m tests.benchmarks.addresses [--trials 3]

The hosts are real engines that share this machine's CPUs. Needs root, the prerequisites of the engine tests, and the
Debian package keepalived.
"""

from __future__ import annotations

import argparse
import itertools
import shutil
import statistics
import time
from collections.abc import Callable, Sequence

from tests.benchmarks.idle_usage import AGENT, idle_usage
from tests.engines.floating import FLOATING, PORT, Visitor, holders, the_holder, visitor, web
from tests.engines.hosts import Cluster, Host, cluster

TIMEOUT_S = 120.0
RETRY_S = 0.1
"""The timeout of the client's attempts during a failover."""
SETTLE_S = 6.0
IDLE_S = 30.0
_KEEPALIVED = f"""
vrrp_instance shop {{
    interface eth0
    virtual_router_id 51
    nopreempt
    virtual_ipaddress {{
        {FLOATING}/32
    }}
}}
"""


def is_served(hosts: Cluster, client: Visitor) -> None:
    hosts.eventually(lambda: client.get(timeout_s=0.5), TIMEOUT_S, "the client is served")


def lose_holder(hosts: Cluster, client: Visitor) -> tuple[Host, float, float]:
    """Cut the holder's power. Return it, the longest time between two responses, and the Unix time of its end."""
    is_served(hosts, client)
    time.sleep(SETTLE_S)  # let the announcements of the last move end
    holder = the_holder(hosts, hosts.hosts)
    with client.browsing(timeout_s=RETRY_S) as results:
        time.sleep(0.5)  # record some responses before the fault
        holder.power_off()
        off_at = time.monotonic()
        hosts.eventually(
            lambda: any(at > off_at and not error for at, error in results), TIMEOUT_S, "it is served again"
        )
    gap_s, ended_at = max((b - a, b) for a, b in itertools.pairwise(at for at, error in results if not error))
    return holder, gap_s, ended_at + time.time() - time.monotonic()


def keepalived(hosts: Cluster, client: Visitor, trials: int) -> list[float]:
    """With its defaults: an advertisement every second. The web server is a plain container on each host."""

    def start(host: Host) -> None:
        service, file = web(), host.directory / "keepalived.conf"
        command = [word.replace("$$", "$") for word in service["command"]]
        host.docker("run", "--detach", "--publish", f"{PORT}:80", service["image"], *command)
        file.write_text(_KEEPALIVED)
        host.machine.run(["keepalived", "--vrrp", "--use-file", str(file)])

    for host in hosts.hosts[:2]:
        start(host)
    gaps_s = []
    for _ in range(trials):
        lost, gap_s, _ = lose_holder(hosts, client)
        gaps_s.append(gap_s)
        lost.power_on()
        start(lost)
    return gaps_s


def deploy(hosts: Cluster, service: dict[str, object]) -> None:
    hosts.deploy(hosts.hosts[0], {"name": "shop", "services": {"web": service}})


def boot(hosts: Cluster, host: Host) -> None:
    host.boot()
    hosts.eventually(lambda: host.agent.ask("/v1/deployments/shop")["state"] == "whole", TIMEOUT_S, "it is whole")


def gary(hosts: Cluster, client: Visitor, trials: int, replicas: int) -> tuple[list[float], list[float]]:
    """Return the outages, and the part of each that came after the new holder's replica last became healthy."""
    deploy(hosts, web(replicas))
    gaps_s, delays_s = [], []
    for _ in range(trials):
        lost, gap_s, served_at = lose_holder(hosts, client)
        events = the_holder(hosts, hosts.hosts).agent.events()
        healthy = [each["at"] for each in events if each["kind"] == "promise" and each["message"] == "healthy"]
        gaps_s.append(gap_s)
        delays_s.append(served_at - max(healthy))
        boot(hosts, lost)
    return gaps_s, delays_s


def planned_moves(hosts: Cluster, client: Visitor, trials: int) -> tuple[int, list[str]]:
    """Return the number of connections during updates, drains and reboots of the holder, and the errors."""
    deploy(hosts, web())
    with client.browsing(pause_s=0.01) as results:
        for trial in range(trials):
            deploy(hosts, web(environment={"VERSION": str(trial)}))
            holder = the_holder(hosts, hosts.hosts)
            holder.agent.gary_lines("drain")
            holder.agent.gary_lines("undrain")
            holder = the_holder(hosts, hosts.hosts)
            holder.agent.stop(is_host_shutting_down=True)
            holder.engine.stop()
            holder.power_off()
            boot(hosts, holder)
    return len(results), [error for _, error in results if error]


def idle_cost(hosts: Cluster) -> None:
    """Print what the agent of the holder uses, beside another one that runs a replica."""
    (holder,) = holders(hosts.hosts)
    other = next(host for host in hosts.hosts if host is not holder and host.running())
    time.sleep(SETTLE_S)  # let the announcements of the last move end
    for name, host in (("holder", holder), ("other replica", other)):
        used = idle_usage([host], IDLE_S)
        print(f"idle agent, {name}: {used[AGENT, 'CPU', '%']:.2f} % of a core, {used[AGENT, 'RSS', 'MB']:.1f} MB")


def show(name: str, times_s: Sequence[float]) -> None:
    print(f"{name}: median {statistics.median(times_s):.2f} s, longest {max(times_s):.2f} s", flush=True)


def on_new_hosts(measure: Callable[[Cluster, Visitor], None]) -> None:
    with cluster(3) as hosts, visitor(hosts) as client:
        measure(hosts, client)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--trials", type=int, default=3)
    trials = parser.parse_args().trials
    if shutil.which("keepalived") is None:
        parser.error("keepalived is not installed (Debian: apt install keepalived)")

    def measure_gary(hosts: Cluster, client: Visitor) -> None:
        hosts.start_agents(3)
        show("Gary, power loss, two replicas", gary(hosts, client, trials, 2)[0])
        gaps_s, delays_s = gary(hosts, client, trials, 1)
        show("Gary, power loss, one replica", gaps_s)
        show("  of that, after the replica was healthy", delays_s)
        count, errors = planned_moves(hosts, client, trials)
        print(f"Gary, update, drain and reboot: {len(errors)} of {count} connections failed {errors or ''}", flush=True)
        idle_cost(hosts)

    on_new_hosts(lambda hosts, client: show("keepalived, power loss", keepalived(hosts, client, trials)))
    on_new_hosts(measure_gary)


if __name__ == "__main__":
    main()
