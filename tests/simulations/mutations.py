"""Deliberate one-line bugs in the product, each with the simulator check that must report it.

``test_mutations.py`` applies them one at a time to a copy of the source. When a change to the product removes the text
that a mutation replaces, express the same bug in the new code.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Mutation:
    """A bug: in ``file``, the text ``old`` becomes ``new``. The check ``check`` must report it in ``scenario``."""

    check: str
    bug: str
    file: str
    old: str
    new: str
    scenario: str


SCENARIOS = {
    "no-faults": """
        for = "15s"
        hosts = [{ count = 5 }]
    """,
    "slow-disks": """
        for = "15s"
        hosts = [{ count = 4 }]
        disks = { write = ["200ms", "400ms"] }
    """,
    "one-host-with-a-slow-disk": """
        for = "15s"
        hosts = [{ count = 1 }]
        disks = { write = ["200ms", "400ms"] }
    """,
    "frequent-compaction": """
        for = "20s"
        epoch-changes = 5
        hosts = [{ count = 3 }]
        faults = [{ kind = "update", at = "10s" }]
    """,
    "address-holder-lost": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, address = "lan" }]
        faults = [{ kind = "isolation", at = "10s", lasts = "15s", where = { running = "app" } }]
        expect = { whole-within = "30s" }
    """,
    "address-claimed-on-both-sides": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 3, address = "claim" }]
        faults = [
            { kind = "isolation", at = "10s", lasts = "14s", where = { hosts = ["n0"] } },
            { kind = "isolation", at = "27s", lasts = "17s", where = { hosts = ["n0"] } },
        ]
        expect = { whole-within = "30s" }
    """,
    "idle-group": """
        for = "15s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
    """,
    "home-isolated": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [{ kind = "isolation", at = "15s", where = { running = "app" } }]
    """,
    "home-isolated-with-heal": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "heal" }]
        faults = [{ kind = "isolation", at = "15s", where = { running = "app" } }]
    """,
    "tunnel-blocked": """
        for = "50s"
        hosts = [{ count = 3 }]
        deployments = [{ frontends = 3 }]
        faults = [{ kind = "tunnel-blocked", at = "20s", where = { hosts = ["n0"] } }]
        expect = { served = true }
    """,
    "small-mtu": """
        for = "40s"
        hosts = [{ count = 3 }]
        deployments = [{ frontends = 3 }]
        faults = [{ kind = "small-mtu", at = "20s", where = { hosts = ["n0"] } }]
        expect = { served = true }
    """,
    "pairs-cut": """
        for = "80s"
        hosts = [{ count = 3 }]
        deployments = [{ frontends = 3, replicas = 1, volume = "data" }]
        faults = [
            { kind = "pair-cut", at = "20s", lasts = "25s", where = { hosts = ["n0", "n1"] } },
            { kind = "pair-cut", at = "50s", lasts = "25s", where = { hosts = ["n1", "n2"] } },
        ]
        expect = { served = true }
    """,
    "engines-hang": """
        for = "245s"
        hosts = [{ count = 3 }]
        deployments = [{ frontends = 1, replicas = 1 }]
        faults = [
            { kind = "engine-hang", at = "20s", lasts = "70s", where = { hosts = ["n0"] } },
            { kind = "engine-hang", at = "95s", lasts = "70s", where = { hosts = ["n1"] } },
            { kind = "engine-hang", at = "170s", lasts = "70s", where = { hosts = ["n2"] } },
        ]
        expect = { served = true }
    """,
    "disks-fail": """
        for = "260s"
        hosts = [{ count = 3 }]
        deployments = [{ frontends = 3, replicas = 1, volume = "data", replicate = "heal" }]
        faults = [
            { kind = "disk-errors", at = "20s", lasts = "70s", where = { hosts = ["n0"] } },
            { kind = "disk-errors", at = "100s", lasts = "70s", where = { hosts = ["n1"] } },
            { kind = "disk-errors", at = "180s", lasts = "70s", where = { hosts = ["n2"] } },
        ]
        expect = { served = true }
    """,
    "no-node-is-free": """
        for = "60s"
        hosts = [{ count = 3, containers = 2 }]
        deployments = [{ frontends = 3 }]
        faults = [{ kind = "engine-hang", at = "20s", lasts = "35s", where = { hosts = ["n0"] } }]
        expect = { served = true }
    """,
    "container-paused": """
        for = "50s"
        hosts = [{ count = 2 }]
        deployments = [{ replicas = 2 }]
        faults = [{ kind = "container-pause", at = "15s", lasts = "30s" }]
    """,
    "home-paused": """
        for = "50s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [
            { kind = "container-pause", at = "15s", lasts = "30s" },
            { kind = "agent-crash", at = "20s", lasts = "1s", where = { running = "app" } },
        ]
    """,
    "frozen-home-unpaused": """
        for = "60s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [{ kind = "container-unpause", at = "15s" }]
    """,
    "home-shut-down": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [{ kind = "shutdown", at = "15s", where = { running = "app" } }]
    """,
    "copies-too-old": """
        for = "90s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "failover" }]
        faults = [
            { kind = "transfers-blocked", at = "10s", where = { running = "app" } },
            { kind = "power-loss", at = "63s", where = { running = "app" } },
        ]
    """,
    "held-home-lost": """
        for = "45s"
        hosts = [{ count = 3 }]
        deployments = [{ replicas = 1, volume = "data", replicate = "hold" }]
        faults = [{ kind = "power-loss", at = "15s", where = { running = "app" } }]
    """,
    "private-networks": """
        for = "15s"
        hosts = [{ count = 3 }]
        deployments = [{ networks = 1 }]
    """,
    "update": """
        for = "30s"
        hosts = [{ count = 3 }]
        faults = [{ kind = "update", at = "15s" }]
    """,
    "scale-down": """
        for = "20s"
        hosts = [{ count = 5 }]
        deployments = [{ replicas = 5 }]
        faults = [{ kind = "scale", at = "15s", replicas = 1 }]
    """,
    "drain": """
        for = "30s"
        hosts = [{ count = 4 }]
        faults = [{ kind = "drain", at = "15s", where = { holding = "app", count = 1 } }]
    """,
    "maintenance": """
        for = "35s"
        hosts = [{ count = 3 }]
        deployments = [
            { replicas = 3 },
            { name = "cache", replicas = 3, anonymous-volume = true, image = "registry.example/idle:1" },
        ]
        faults = [
            { kind = "maintenance", at = "12s", where = { hosts = ["n0"] } },
            { kind = "power-loss", at = "20s", lasts = "1s", where = { hosts = ["n0"] } },
            { kind = "scale", app = "app", at = "28s", replicas = 6 },
        ]
    """,
    "host-replaced": """
        for = "30s"
        hosts = [{ count = 4 }]
        faults = [{ kind = "host-replaced", at = "15s", where = { holding = "app", count = 1 } }]
    """,
    "lost-messages": """
        for = "20s"
        hosts = [{ count = 3 }]
        faults = [
            { kind = "loss", at = "14s", lasts = "5s", chance = "50%" },
            { kind = "scale", at = "15s", replicas = 6 },
        ]
    """,
    "disk-full-for-long": """
        for = "15m"
        hosts = [{ count = 3 }]
        deployments = [{ count = 10 }]
        faults = [
            { kind = "disk-full", at = "15s", where = { hosts = ["n0"] } },
            { kind = "agent-crash", at = "16s", lasts = "1s", where = { hosts = ["n1"] } },
        ]
    """,
    "ca-rotation": """
        for = "10s"
        hosts = [{ count = 2 }, { count = 2, vouch = false }]
        faults = [{ kind = "rotate", at = "5s" }]
    """,
    "volume-and-drain": """
        for = "40s"
        hosts = [{ count = 4 }]
        deployments = [{ replicas = 4, volume = "data" }]
        faults = [{ kind = "drain", at = "15s", abandon-data = false, where = { hosts = ["n0"] } }]
    """,
    "move": """
        for = "30s"
        hosts = [{ count = 4 }]
        deployments = [{ replicas = 1, volume = "data" }]
        faults = [{ kind = "move", at = "12s", times = 2, every = "8s", cancel-chance = 0 }]
    """,
    "local-image": """
        for = "15s"
        hosts = [{ count = 3 }]
        images = [{ name = "built:1" }]
        deployments = [{ image = "built:1", replicas = 1 }]
    """,
    "local-image-rebuilt": """
        for = "30s"
        hosts = [{ count = 3 }]
        images = [{ name = "built:1" }]
        deployments = [{ image = "built:1" }]
        faults = [{ kind = "update", at = "15s" }]
    """,
    "files-removed": """
        for = "25s"
        hosts = [{ count = 3 }]
        deployments = [{ files = true }]
        faults = [{ kind = "remove", at = "20s" }]
    """,
    "files-updated": """
        for = "40s"
        hosts = [{ count = 3 }]
        deployments = [{ files = true }]
        faults = [{ kind = "update", at = "15s", times = 3, every = "10s" }]
    """,
    "files-and-lost-node-id": """
        for = "90s"
        hosts = [{ count = 1 }]
        deployments = [{ files = true, replicas = 1 }]
        faults = [{ kind = "disk-unreadable", at = "20s", lasts = "1s" }]
    """,
}
"""Scenario files by name. Each passes all checks without a mutation. The seed is 1 unless the file sets another."""

MUTATIONS = (
    Mutation(
        check="one writer",
        bug="compaction rewrites the promises of other nodes",
        file="gary/core/deployments/documents/draft.py",
        old="if owner != self._node or place in self._writes:",
        new="if place in self._writes:",
        scenario="frequent-compaction",
    ),
    Mutation(
        check="scope",
        bug="changes are sent to nodes that are not members",
        file="gary/core/deployments/documents/document_peers.py",
        old="(*state.holders, *filter(",
        new="(*cluster.alive, *filter(",
        scenario="no-faults",
    ),
    Mutation(
        check="resting",
        bug="a slot rests although its container has changed",
        file="gary/core/deployments/containers/resting_slots.py",
        old="facts == last",
        new="last",
        scenario="frequent-compaction",
    ),
    Mutation(
        check="durability",
        bug="a container starts before its promise is on disk",
        file="gary/core/deployments/containers/supervisor.py",
        old="promise.slot in durable_promises",
        new="True",
        scenario="slow-disks",
    ),
    Mutation(
        check="durability",
        bug="sync replies do not wait for pending writes",
        file="gary/core/deployments/documents/document_sync.py",
        old="if outgoing and self._store.unwritten:",
        new="if False:",
        scenario="slow-disks",
    ),
    Mutation(
        check="absence",
        bug="a draining node stops its containers before another node takes over",
        file="gary/core/deployments/containers/promise_keeper.py",
        old="replace(stated, yielding=True)",
        new="replace(stated, state=PromiseState.WITHDRAWN)",
        scenario="drain",
    ),
    Mutation(
        check="absence",
        bug="a draining node stops containers that it still promises to run",
        file="gary/core/deployments/containers/supervisor.py",
        old="own.state is PromiseState.WITHDRAWN",
        new="own.state is PromiseState.WITHDRAWN or own.yielding",
        scenario="drain",
    ),
    Mutation(
        check="drain",
        bug="a node forgets at a reboot that it is drained",
        file="gary/core/storage/stored_records.py",
        old="return _DRAINED in records",
        new="return False",
        scenario="maintenance",
    ),
    Mutation(
        check="drain",
        bug="a drain moves a replica away from its anonymous volumes",
        file="gary/core/deployments/volumes/home_nodes.py",
        old="state.data.has_data(each) or each in anonymous",
        new="state.data.has_data(each)",
        scenario="maintenance",
    ),
    Mutation(
        check="maintenance",
        bug="an undrain is not stored",
        file="gary/core/commands/nodes/drain.py",
        old="put_drained(is_drained=wanted)",
        new="put_drained(is_drained=True)",
        scenario="maintenance",
    ),
    Mutation(
        check="decisions",
        bug="each member computes a different failover order",
        file="gary/core/deployments/scheduling/assignment.py",
        old="missing or str(state.effective)",
        new="missing or view.node",
        scenario="no-faults",
    ),
    Mutation(
        check="rollout",
        bug="an update replaces one replica too many at a time",
        file="gary/core/deployments/updates/replica_order.py",
        old="len(pending) >= limit",
        new="len(pending) > limit",
        scenario="update",
    ),
    Mutation(
        check="vacancy",
        bug="a healthy replica counts as replaceable",
        file="gary/core/deployments/scheduling/assignment.py",
        old="not working and not is_bound",
        new="not is_bound",
        scenario="no-faults",
    ),
    Mutation(
        check="bounds",
        bug="messages queue up behind a full disk",
        file="gary/core/deployments/documents/document_sync.py",
        old="if self._store.failure:",
        new="if False:",
        scenario="disk-full-for-long",
    ),
    Mutation(
        check="supply",
        bug="a downloaded image is not loaded into the engine",
        file="gary/core/images/deployment_content.py",
        old="Want(isinstance(item.content, Image),",
        new="Want(False,",
        scenario="local-image",
    ),
    Mutation(
        check="histories",
        bug="a slot is not recognised as having data",
        file="gary/core/deployments/volumes/slot_data.py",
        old="service_of(slot) in self._with_data",
        new="slot in self._with_data",
        scenario="volume-and-drain",
    ),
    Mutation(
        check="moves",
        bug="the target switches to the copy that it took while the service ran",
        file="gary/core/volumes/moves/target.py",
        old="_Step.SWITCH if is_final else _Step.COPY",
        new="_Step.SWITCH",
        scenario="move",
    ),
    Mutation(
        check="mounts",
        bug="a container starts without its files",
        file="gary/core/containers/launcher.py",
        old="has_files(service) or new",
        new="has_files(service) and new",
        scenario="files-removed",
    ),
    Mutation(
        check="mounts",
        bug="the cleanup removes the files of a running container",
        file="gary/uploads/retention.py",
        old="labels.deployment == deployment",
        new="labels.deployment != deployment",
        scenario="files-and-lost-node-id",
    ),
    Mutation(
        check="membership",
        bug="a dead node stays in the list of live nodes",
        file="gary/core/nodes/cluster.py",
        old="self.alive.pop(node)",
        new="self.alive.get(node)",
        scenario="host-replaced",
    ),
    Mutation(
        check="trust",
        bug="a node without the CA key does not renew its certificate",
        file="gary/core/access/trust/renewal.py",
        old=".is_certified or ",
        new=".is_certified and ",
        scenario="ca-rotation",
    ),
    Mutation(
        check="agreement",
        bug="a replica asks for missing changes, but its peer does not send them",
        file="crdt/exchange.py",
        old="self._pieces(missing)",
        new="self._pieces(())",
        scenario="lost-messages",
    ),
    Mutation(
        check="wholeness",
        bug="the last replica is never started",
        file="gary/core/deployments/documents/state.py",
        old="self._counts.items() for index in range(1, count + 1)",
        new="self._counts.items() for index in range(1, count)",
        scenario="no-faults",
    ),
    Mutation(
        check="promises",
        bug="healthy replicas are never updated",
        file="gary/core/deployments/updates/slot_updater.py",
        old="and not tries_again",
        new="or not tries_again",
        scenario="update",
    ),
    Mutation(
        check="members",
        bug="one idle member too many stays",
        file="gary/core/deployments/scheduling/assignment.py",
        old="[witnesses:]",
        new="[witnesses + 1 :]",
        scenario="scale-down",
    ),
    Mutation(
        check="same image",
        bug="a new image under the same tag does not replace the containers",
        file="gary/spec/fingerprints.py",
        old='plain["edition"] = edition(service)',
        new='plain["edition"] = service.image',
        scenario="local-image-rebuilt",
    ),
    Mutation(
        check="copies",
        bug="locally built images are not replicated",
        file="gary/core/images/deployment_content.py",
        old="artifact.origin is not Origin.PUBLIC",
        new="artifact.origin is Origin.PRIVATE",
        scenario="local-image",
    ),
    Mutation(
        check="uptake",
        bug="the new value of an external secret counts as outdated",
        file="gary/core/deployments/generations/external_secret_values.py",
        old="<= origin.order",
        new=">= origin.order",
        scenario="files-updated",
    ),
    Mutation(
        check="acknowledged",
        bug="the oldest generation stays in effect",
        file="gary/core/deployments/documents/state.py",
        old="return next(iter(self.heads), None)",
        new="return min(self.specs, key=lambda each: each.order) if self.heads else None",
        scenario="update",
    ),
    Mutation(
        check="acknowledged",
        bug="scaling ignores the requested number of replicas",
        file="gary/spec/changes.py",
        old="replicas.get(service.name, service.replicas)",
        new="service.replicas",
        scenario="scale-down",
    ),
    Mutation(
        check="acknowledged",
        bug="a deploy is acknowledged before it is on disk",
        file="gary/core/deployments/documents/document_sync.py",
        old=" if wait.writes <= self._store.written",
        new="",
        scenario="one-host-with-a-slow-disk",
    ),
    Mutation(
        check="quiet",
        bug="a membership update is gossiped forever",
        file="gossip/membership/dissemination.py",
        old=", tier + 1)",
        new=", tier)",
        scenario="no-faults",
    ),
    Mutation(
        check="connections",
        bug="the DNS name of a replica is misspelled",
        file="gary/core/deployments/networks/dns_records.py",
        old="{service}.{index_of(slot)}",
        new="{service}-{index_of(slot)}",
        scenario="private-networks",
    ),
    Mutation(
        check="content scope",
        bug="the files of a removed deployment stay on disk",
        file="gary/core/images/manager.py",
        old="is_sweep or has_changed",
        new="is_sweep or (has_changed and stocks)",
        scenario="files-removed",
    ),
    Mutation(
        check="pauses",
        bug="a paused container stays healthy",
        file="gary/core/deployments/containers/reconciler.py",
        old="if container is not None and container.is_paused:",
        new="if False:",
        scenario="container-paused",
    ),
    Mutation(
        check="pauses",
        bug="a paused container is replaced",
        file="gary/core/deployments/containers/reconciler.py",
        old="if c is not keep]",
        new="if c is not keep or c.is_paused]",
        scenario="container-paused",
    ),
    Mutation(
        check="pauses",
        bug="a restarted agent thaws what an operator has paused",
        file="gary/core/deployments/containers/freezing.py",
        old=" and promise.reason_code is not ReasonCode.PAUSED",
        new="",
        scenario="home-paused",
    ),
    Mutation(
        check="pauses",
        bug="a fenced container is not frozen again after an operator has unpaused it",
        file="gary/core/deployments/containers/freezing.py",
        old="not self.corrected(container).is_paused",
        new="not run.is_frozen",
        scenario="frozen-home-unpaused",
    ),
    Mutation(
        check="fence",
        bug="voters vote before the lease has expired",
        file="gary/core/replication/failover/protocol.py",
        old="LEASE_S: Final = 15.0",
        new="LEASE_S: Final = 30.0",
        scenario="home-isolated",
    ),
    Mutation(
        check="data loss",
        bug="a shutdown sends no final snapshot",
        file="gary/core/host_shutdown.py",
        old="here.replicator.shut_down()",
        new="pass",
        scenario="home-shut-down",
    ),
    Mutation(
        check="data loss",
        bug="a copy of any age takes over",
        file="gary/core/replication/failover/protocol.py",
        old="copy >= Position(record.term, record.minimum)",
        new="copy >= Position(record.term)",
        scenario="copies-too-old",
    ),
    Mutation(
        check="current data",
        bug="the new home starts from its oldest snapshot",
        file="gary/core/replication/holder/candidacy.py",
        old="base = group.store.find(group.store.newest)\n",
        new="base = group.store.snapshots[0]\n",
        scenario="home-isolated",
    ),
    Mutation(
        check="current data",
        bug="with heal, the new home starts from its oldest snapshot",
        file="gary/core/replication/holder/candidacy.py",
        old="base = group.store.find(group.store.newest)\n",
        new="base = group.store.snapshots[0]\n",
        scenario="home-isolated-with-heal",
    ),
    Mutation(
        check="current data",
        bug="hold heals",
        file="gary/core/replication/holder/candidacy.py",
        old="is Partition.HEAL",
        new="is not Partition.FAILOVER",
        scenario="held-home-lost",
    ),
    Mutation(
        check="kept writes",
        bug="a deposed home discards its data without a snapshot",
        file="gary/core/replication/group.py",
        old="local.saved.stage is LiveStage.STARTING or not local.store.has_live_data",
        new="local.store.has_live_data",
        scenario="home-isolated-with-heal",
    ),
    Mutation(
        check="replication",
        bug="a holder pulls only one snapshot",
        file="gary/core/replication/holder/holder.py",
        old="group.store.newest is None or group.store.newest < report.newest",
        new="group.store.newest is None",
        scenario="home-isolated",
    ),
    Mutation(
        check="steadiness",
        bug="a delay is used as a deadline, so documents are compared without a pause",
        file="gary/core/deployments/documents/document_sync.py",
        old="now + pause_s",
        new="pause_s",
        scenario="no-faults",
    ),
    Mutation(
        check="steadiness",
        bug="a voter writes its unchanged state to disk with each renewal",
        file="gary/core/replication/group.py",
        old="answer = Kind.GRANT",
        new="answer = Kind.GRANT; local.saved = replace(local.saved, voter=None)",
        scenario="idle-group",
    ),
    Mutation(
        check="steadiness",
        bug="a home takes its snapshots more often than the service asks for",
        file="gary/core/replication/home/snapshot_schedule.py",
        old="if settings.follows_changes else latest_at)",
        new="if settings.follows_changes else self._began_at + 4)",
        scenario="idle-group",
    ),
    Mutation(
        check="requests",
        bug="a replica on a faulty host gets traffic",
        file="gary/core/deployments/networks/traffic_targets.py",
        old="int(node in view.faults or node in view.unwatched)",
        new="int(node in view.unwatched)",
        scenario="no-node-is-free",
    ),
    Mutation(
        check="requests",
        bug="the MTU of a route is not lowered",
        file="gary/core/networks/networking.py",
        old="for route in own if route.mtu",
        new="for route in own if False",
        scenario="small-mtu",
    ),
    Mutation(
        check="requests",
        bug="a faulty host keeps its replicas",
        file="gary/core/deployments/scheduling/faulty_hosts.py",
        old="return grade is not Grade.ABLE and any(",
        new="return False and any(",
        scenario="engines-hang",
    ),
    Mutation(
        check="requests",
        bug="a home that cannot serve keeps its services",
        file="gary/core/replication/home/home.py",
        old="self.resignation.advance()",
        new="pass",
        scenario="disks-fail",
    ),
    Mutation(
        check="requests",
        bug="an application with a problem is whole",
        file="gary/core/commands/problem_json.py",
        old='"degraded" if degrading else ',
        new="",
        scenario="tunnel-blocked",
    ),
    Mutation(
        check="requests",
        bug="a broken path gets no relay",
        file="gary/core/networks/path_repairs.py",
        old="sorted(usable)[:1]",
        new="[]",
        scenario="pairs-cut",
    ),
    Mutation(
        check="addresses",
        bug="a holder that was replaced keeps the address",
        file="gary/core/networks/floating/holder.py",
        old="if is_outdated or self._is_replaced(state, view) or (is_contested and may_be_replaced):",
        new="if False:",
        scenario="address-holder-lost",
    ),
    Mutation(
        check="addresses",
        bug="the holder does not renew the address",
        file="gary/core/networks/floating/holder.py",
        old="elif self._is_due(self._request_at):",
        new="elif False:",
        scenario="address-holder-lost",
    ),
    Mutation(
        check="addresses",
        bug="the winner does not claim the address again after a partition",
        file="gary/core/networks/floating/holder.py",
        old="self._command.repeat()",
        new="pass",
        scenario="address-claimed-on-both-sides",
    ),
    Mutation(
        check="problems",
        bug="a replica that waits for a dead host is no problem",
        file="gary/core/deployments/status/problems.py",
        old="yield from down or [unplaced]",
        new="yield from () if down else [unplaced]",
        scenario="held-home-lost",
    ),
    Mutation(
        check="answering",
        bug="the agent crashes on an empty list",
        file="gary/core/deployments/scheduling/member_search.py",
        old='absent, key=self._node.cluster.missing_since, default=""',
        new="absent, key=self._node.cluster.missing_since",
        scenario="no-faults",
    ),
)
