"""In random clusters, no prediction of ``gary what-if`` is better than what the loss then does.

The engines, fences and disks of the simulated hosts show the outcome; no agent is asked. To try the seeds 100 to 199:

    python -m tests.simulations.status.test_predicted_losses 100 200
"""

from __future__ import annotations

import gc
import random
import sys
import traceback
from collections import Counter
from dataclasses import replace

import pytest

from gary.core.host.host_policy import VOTE_ONLY
from gary.model.errors import CommandError
from gary.model.host_faults import HostFault
from gary.model.identity import service_of
from gary.runtime.base import ContainerState
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Constraint, Mode, Partition, Port, Resources, Service, Spec
from simulations.checkers.replicated_writes import writes_in
from simulations.cluster import Cluster
from simulations.content.host_data import written_keys
from simulations.trials import OBJECTS_PER_COLLECTION
from tests.simulations.replicated import OFTEN, VOLUME
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import soak

pytestmark = pytest.mark.long

LEASES_END_S = 16.0
RECOVERY_S = 180.0
NOTICED_S = 20.0
"""A prediction cannot know a fault that no agent has noticed yet."""


def random_cluster(rng, seed):
    cluster = Cluster(rng.choice([2, 3, 3, 4, 4, 5, 6]), seed, has_private_networks=True)
    zones = rng.choice(["", "ab", "abc", "abc"])
    for host in cluster.hosts:
        host.labels = {"zone": rng.choice(zones)} if zones else {}
    if len(cluster.hosts) > 2 and rng.random() < 0.15:
        cluster.hosts[-1].policy = VOTE_ONLY
    cluster.form()
    return cluster


def random_services(rng, name, cluster):
    """Return a service, and sometimes one that must run beside it."""
    limits = {
        "resources": Resources(reserve_memory_bytes=int(rng.choice([0.3, 0.6]) * DEFAULT_CAPACITY.memory_bytes)),
        "ports": (Port(80, host=80),),
        "constraints": (Constraint("node.hostname", False, rng.choice(cluster.hosts).name),),
        "replicas_per_node_max": 1,
    }
    plain = Service(name, "img", **{key: value for key, value in limits.items() if rng.random() < 0.2})
    volume = replace(VOLUME, source=name)
    mode = rng.choice([Partition.HOLD, Partition.HEAL, *[Partition.FAILOVER] * 3 * (len(cluster.hosts) > 2)])
    replicated = replace(plain, mounts=(volume,), partition=mode, replicate=replace(OFTEN, copies=rng.randint(1, 2)))
    return rng.choice(
        [
            *[[replicated]] * 4,
            *[[replace(plain, replicas=rng.randint(1, 3))]] * 2,
            [replicated, Service(f"{name}-reader", "img", mounts=(replace(volume, read_only=True),))],
            [replace(replicated, mounts=())],
            [replace(plain, mounts=(volume,), partition=rng.choice([Partition.HOLD, Partition.HEAL]))],
            [plain, Service(f"{name}-sidecar", "img", network_mode="none", network_of=name)],
            [Service(name, "img", mode=Mode.GLOBAL)],
        ]
    )


def host_or_zone(rng, cluster, host):
    """Return ``host`` or its whole zone, but never all hosts."""
    zone = [other for other in cluster.live() if other.labels == host.labels]
    return zone if len(zone) < len(cluster.live()) and rng.random() < 0.5 else [host]


def disturb(rng, cluster):
    host = rng.choice(cluster.live())
    kinds = ["outage", "outage", "partition", "drain", "engine", "tunnel", "disk"]
    kind = rng.choice(kinds + ["death"] * (len(cluster.live()) > 2))
    hosts = host_or_zone(rng, cluster, host) if kind in ("outage", "partition") else [host]
    print(f"{cluster.clock.now:.0f} s: {kind} of {[each.name for each in hosts]}")
    match kind:
        case "outage":
            for each in hosts:
                cluster.kill(each)
            cluster.run(rng.choice([5.0, 40.0, 80.0]))
            for each in hosts:
                each.storage.failing = None
                cluster.start(each)
        case "partition":
            cluster.partition(hosts, [other for other in cluster.hosts if other not in hosts])
            cluster.run(rng.choice([10.0, 40.0]))
            cluster.heal()
        case "drain":
            cluster.post(host, "drain", {"timeout_s": 5.0})
        case "engine":
            host.engine.lose_power(cluster.clock.now)
            host.engine.go_down()
        case "tunnel":
            host.agent.here.conditions.report(HostFault.TUNNEL_BLOCKED, "it is blocked", "test")
        case "disk":
            host.storage.failing = "no space left on the disk"
            cluster.post(host, "undrain", {})  # The agent notices at its next write.
        case "death":
            cluster.kill(host)
    cluster.run(NOTICED_S + rng.choice([0.0, 0.0, 25.0]))


def serving(cluster):
    """Return the host and the start request of each container that a client could reach, by application and slot."""
    now = cluster.clock.now
    found = (
        (host, host.data.requests[c.id])
        for host in cluster.live()
        for c in host.engine.present(now)
        if c.state is ContainerState.RUNNING and not c.is_paused and now < host.fenced_from_s(c.id)
    )
    return {(request.application, request.labels.slot): (host, request) for host, request in found}


def writes_of(host, request):
    return writes_in(host.data.contents_for(request, key).get(key, ()) for key in written_keys(request))


def copied_writes(host, request):
    trees = (tree for _, tree in host.data.stores[request.replicated.store].snapshots.values())
    return writes_in(tree.contents.get(key, ()) for tree in trees for key in written_keys(request))


def per_service(keys):
    """Of a service's replicas, any may be the one that gets a place."""
    return Counter((application, service_of(slot)) for application, slot in keys)


def trial(seed):
    """Return the outcomes that were predicted, each with whether the replica ran at the end."""
    rng = random.Random(seed)
    cluster = random_cluster(rng, seed)
    for name in ("shop", "blog")[: rng.randint(1, 2)]:
        services = [each for n in range(rng.randint(1, 2)) for each in random_services(rng, f"s{n}", cluster)]
        reply = cluster.deploy(cluster.hosts[0], Spec(name, tuple(services), rng.choice([1, 2, 3, 3])))
        assert reply.error is None, reply.error
    cluster.run(rng.uniform(4.0, 16.0))
    for _ in range(rng.choice([0, 1, 1, 2])):
        disturb(rng, cluster)

    asked_s = cluster.clock.now
    facts, before, lost_at = facts_of(cluster), serving(cluster), cluster.clock.now
    lost = host_or_zone(rng, cluster, rng.choice(cluster.live() + 3 * [host for host, _ in before.values()]))
    rows = {(row["application"], row["slot"]): row for row in facts.loss({host.node for host in lost})["replicas"]}
    print(f"{lost_at:.0f} s: loss of {[host.name for host in lost]}", cluster.running(), *rows.values(), sep="\n")
    had, hosts = {key: writes_of(*each) for key, each in before.items()}, {host.name: host for host in cluster.hosts}
    sources = {key: hosts[row["data_from"]] for key, row in rows.items() if row["data_from"] and had.get(key)}
    copied = {key: copied_writes(host, before[key][1]) for key, host in sources.items()}
    promised = per_service(
        key for key in before if key not in rows or (rows[key]["to"] and not rows[key]["is_contested"])
    )

    for host in lost:
        cluster.kill(host)
    cluster.run(LEASES_END_S)
    cluster.run_until(lambda: promised <= per_service(serving(cluster)), RECOVERY_S, 1.0)
    after = serving(cluster)
    assert not (down := promised - per_service(after)), f"predicted to run: {down}"
    for key in before.keys() & after.keys():
        row, has = rows.get(key, {"to": "", "reason": "", "lost_writes_s": None}), writes_of(*after[key])
        if row["lost_writes_s"] is not None:
            assert before[key][1].service.mounts, f"{key} has nothing in its copy"
        if not had[key] or "empty" in row["reason"] or (key in rows and not row["to"]):
            continue
        last = max(had[key], key=lambda run: run.started_s)
        lost_s, allowed_s = lost_at - has.get(last, last.started_s), (row["lost_writes_s"] or 0) + 1 + lost_at - asked_s
        assert lost_s <= allowed_s, f"{key} lost {lost_s:.1f} s"
        assert lost_at - last.started_s <= allowed_s or had[key].keys() <= has.keys(), f"{key} has other data"
        if key in copied:
            assert lost_at - copied[key].get(last, last.started_s) <= allowed_s, f"the named copy of {key} is older"
    return [("contested" if row["is_contested"] else row["outcome"], key in after) for key, row in rows.items()]


IN_CI = (60, 97, 187, 266, 820)


@pytest.mark.parametrize("seed", [seed if seed in IN_CI else soak(seed) for seed in sorted({*range(100), *IN_CI})])
def test_no_prediction_is_better_than_the_outcome(seed):
    trial(seed)


if __name__ == "__main__":
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    outcomes, failed = Counter(), []
    for number in range(*map(int, sys.argv[1:])):
        print(f"seed {number}")
        try:
            outcomes.update(trial(number))
        except (AssertionError, CommandError):
            print(f"FAILED {number}: {traceback.format_exc(limit=-1)}")
            failed.append(number)
    print(f"(prediction, ran): {sorted(outcomes.items())}\nfailed seeds: {failed}")
    sys.exit(bool(failed))
