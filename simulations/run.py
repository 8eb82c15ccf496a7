"""Run one scenario: form the cluster, inject faults, end them, wait for recovery, and run the checks."""

from __future__ import annotations

import math
import random
import traceback
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from gary import __version__
from gary.model.identity import Slot
from gary.spec import Spec, to_json
from gary.spec.external import external_files
from simulations.build import build, has_replication
from simulations.checkers import Checkers, healed, safety
from simulations.checkers.acknowledged import Acknowledged
from simulations.checkers.base import Checker
from simulations.checkers.connections import Connections
from simulations.checkers.crashes import Crashes
from simulations.checkers.data_loss import DataLoss
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.documents import active_groups
from simulations.checkers.draining import MaintenanceEnded, drained_hosts
from simulations.checkers.durable_copies import DurableCopies
from simulations.checkers.failover import BoundedLoss, CurrentData, SingleWriter, Successions
from simulations.checkers.idle import IdleActivity
from simulations.checkers.images import ContentScope, without_images
from simulations.checkers.membership import active_hosts, expelled
from simulations.checkers.mounts import Mounts
from simulations.checkers.moved_data import MovedData
from simulations.checkers.replicated_copies import KeptWrites, RestoredCopies, waiting_groups
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.checkers.requests import Requests
from simulations.content.image_builder import ImageBuilder, as_written
from simulations.content.images import LOGIN
from simulations.content.placeholders import FORMS, external
from simulations.fault_schedule import Schedule
from simulations.faults.base import FaultContext
from simulations.faults.operators import command_hosts
from simulations.faults.replication import with_replication
from simulations.host import Host
from simulations.joins import Joins
from simulations.observer import Observer
from simulations.operator_commands import CommandLog
from simulations.result import Check, Finding, Result
from simulations.scenarios.deployment_specs import specs_of
from simulations.scenarios.model import Scenario

GLANCE_S = 0.1
BACKUP_S = 60.0
"""The interval between backups of each simulated disk."""
SAMPLES = 300
OFTEN_SAMPLED_HOSTS_MAX = 500
"""A sample visits every host, so a larger cluster is sampled at most once per second."""
FORMING_TIMEOUT_S = 120.0
REST_S = 20.0
LATE_WORK_S = 60.0
"""How long the last steps of a recovery can take. The longest is the replacement of a failing holder."""
LONG_REST_PERIODS = 6
ORDERS_KNOWN_S = 1.0
DEPLOY_ANSWER_S = 15.0
"""How long the recovery waits for the answer to a deploy. One whose agent has died gets none."""
RELEASE_AGAIN_S = 10.0
DEPLOY_AGAIN_S = 30.0
SECRETS_KNOWN_S = 3.0
"""External secrets are set at time 0, and deployments that use them are deployed no earlier than this."""
CANARY_SIZE_MIN = 6
"""The minimum length of a string that the leak check searches for. Shorter ones could match by accident."""


class Run:
    """One run of ``scenario``, which stops early at ``until_s``. ``replay`` is the command that reproduces it."""

    def __init__(self, scenario: Scenario, replay: str = "", until_s: float = math.inf) -> None:
        self.scenario = scenario
        self._until_s = until_s
        self.cluster, self._hosts = build(scenario)
        self._rng = random.Random(f"happenings {scenario.seed}")
        self._joins = Joins(self.cluster, self._rng)
        self._specs = [spec for group in scenario.deployments for spec in specs_of(group)]
        disk_log = DiskRecords()
        copy_tracker = DurableCopies(disk_log)
        builder = ImageBuilder(self.cluster, scenario.images)
        self.orders = CommandLog(self.cluster, copy_tracker, builder)
        self._schedule = Schedule(
            FaultContext(
                self.cluster,
                self._rng,
                self._joins.start,
                self._holders,
                self._order,
                self._apps,
                self.orders.given,
                builder,
            ),
            has_replication=has_replication(scenario),
        )
        writes = ReplicatedWrites(self.cluster)
        successions = Successions(self.cluster, writes, self.orders)
        watching = (
            *safety(disk_log, _canaries(self._specs)),
            DataLoss(self.cluster, self.orders),
            Mounts(self.cluster),
            SingleWriter(self.cluster, successions),
            BoundedLoss(self.cluster, successions, self._schedule.is_failing),
            CurrentData(self.cluster, successions),
            KeptWrites(self.cluster, writes),
            *([Requests()] if scenario.expect.served else []),
        )
        judging = (
            MaintenanceEnded(self.orders),
            *healed(Acknowledged(self.orders, copy_tracker), disk_log),
            RestoredCopies(writes),
            Connections(),
            MovedData(self.cluster, self.orders),
            ContentScope(self.cluster, disk_log),
        )
        self.checkers = Checkers(watching, judging, IdleActivity(), Crashes())
        self.cluster.watch(disk_log, *self.checkers.all)
        self.cluster.driver.ended = lambda host, error: self.checkers.answering.ended(self.cluster, host, error)
        self._observer: Observer | None = None
        self._findings: list[Finding] = []
        self._released: dict[tuple[str, Slot], float] = {}
        self.result = Result(
            scenario=scenario.name,
            about=scenario.about,
            seed=scenario.seed,
            nodes=scenario.nodes,
            deployments=len(self._specs),
            version=__version__,
            replay=replay,
            is_whole=False,
        )

    def steps(self) -> Iterator[float]:
        """Run the scenario step by step, yielding the virtual seconds since the cluster was formed."""
        yield from self._form()
        observer = self._observer = Observer(self.cluster, self.cluster.clock.now)
        self._plan()
        yield from self._advance(self.scenario.for_s)
        if self._is_stopped():
            return
        self._schedule.end()
        self._start_all()
        yield from self._recover()
        yield from self._rest()
        if self._is_stopped():
            return
        self._check_expectations(observer)
        self.result.is_whole = True

    def run_to_completion(self) -> Result:
        """Run the scenario to completion. A simulator exception becomes a finding, so that other runs continue."""
        try:
            for _ in self.steps():
                pass
        except Exception as error:  # noqa: BLE001 - reported together with the replay command
            where = traceback.extract_tb(error.__traceback__)[-1]
            message = f"{type(error).__name__} in {Path(where.filename).name}, line {where.lineno}: {error}"
            self._add_finding("simulation", message)
        return self.report()

    def report(self) -> Result:
        """Return the result so far. It is complete once ``steps`` is exhausted."""
        observer, result = self._observer, self.result
        result.checks = [*self.checkers.checks(), *self._own_checks()]
        seen = [replace(finding, at_s=max(0.0, finding.at_s - result.formed_s)) for finding in self.checkers.findings]
        result.findings = sorted([*seen, *self._findings], key=lambda f: (f.at_s, f.check, f.said))
        result.happenings = self._schedule.happenings
        result.counters = dict(sorted({**self.cluster.counters, **self.cluster.network.sent}.items()))
        result.trace = self.cluster.trace
        if observer is not None:
            observer.end()
            result.simulated_s = observer.now
            result.samples, result.recoveries, result.promises = (
                observer.samples,
                observer.recoveries,
                observer.promises,
            )
        return result

    # Phases of a run

    def _form(self) -> Iterator[float]:
        first = [host for host, group in self._hosts if group.joins_s is None]
        if self.scenario.forming == "at once":
            self.cluster.form(first)
        else:
            self.cluster.join_all(first)
        waited_s = 0.0
        while not self.cluster.sees_all() and waited_s < FORMING_TIMEOUT_S:
            self.cluster.run(1.0)
            waited_s += 1.0
            yield 0.0
        self.result.formed_s = self.cluster.clock.now
        if not self.cluster.sees_all():
            self._add_finding("forming", f"not all agents see each other after {FORMING_TIMEOUT_S:g} s")

    def _plan(self) -> None:
        after = self.cluster.clock.after
        for host, group in self._hosts:
            if group.joins_s is not None:
                after(group.joins_s + self._rng.uniform(0.0, group.within_s), self._joins.start, host)
        for name in sorted({file.external for spec in self._specs for file in external_files(spec)}):
            self._deploy(external(name))
        for deployments in self.scenario.deployments:
            for spec in specs_of(deployments):
                at_s = deployments.at_s + self._rng.uniform(0.0, deployments.within_s)
                after(max(at_s, SECRETS_KNOWN_S) if external_files(spec) else at_s, self._deploy, spec)
        self._back_up()
        self._schedule.begin(self.scenario.faults, self.scenario.chance)

    def _back_up(self) -> None:
        for host in self.cluster.live():
            host.backup = host.storage.copy()
        self.cluster.clock.after(BACKUP_S, self._back_up)

    def _advance(self, seconds: float) -> Iterator[float]:
        observer = self._observer
        assert observer is not None
        # Agents send once per second, so long runs sample whole seconds to get comparable traffic in each sample.
        is_small = self.scenario.for_s <= 0.5 * SAMPLES and self.scenario.nodes <= OFTEN_SAMPLED_HOSTS_MAX
        sample_s = 0.5 if is_small else math.ceil(self.scenario.for_s / SAMPLES)
        until = min(self.cluster.clock.now + seconds, self.result.formed_s + self._until_s)
        sampled = self.cluster.clock.now
        while self.cluster.clock.now < until:
            self.cluster.run(min(GLANCE_S, until - self.cluster.clock.now))
            observer.update_outages()
            self._joins.look()
            if self.cluster.clock.now - sampled >= sample_s - GLANCE_S / 2:
                sampled = self.cluster.clock.now
                observer.sample(self._schedule.active_count)
                for checker in self.checkers.safety:
                    checker.look(self.cluster)
                yield observer.now

    def _is_stopped(self) -> bool:
        """Whether the run has reached the time at which it was asked to stop."""
        return self.cluster.clock.now >= self.result.formed_s + self._until_s

    def _recover(self) -> Iterator[float]:
        """Run until all recovery checks pass or their time limit expires, and record the remaining violations."""
        within_s = self.scenario.expect.whole_within_s
        until = self.cluster.clock.now + within_s
        # Give the latest operator commands time to reach the agents.
        yield from self._advance(ORDERS_KNOWN_S)
        while self._is_deploying() and not self._is_stopped():
            yield from self._advance(1.0)
        problems = self._problems()
        while problems and self.cluster.clock.now < until and not self._is_stopped():
            if any(each.kind == "standstill" for each in self._schedule.happenings):  # No other fault ends an overlap.
                self._joins.invite_outdated()
            self._undrain()
            self._install_btrfs()
            self._release()
            self._expel_lost_holders()
            self._cancel_stranded_moves()
            self._redeploy_missing_images()
            yield from self._advance(1.0)
            problems = self._problems()
        for checker, message in problems:
            checker.found(self.cluster, f"{message} ({within_s:g} s after the last fault)")

    def _rest(self) -> Iterator[float]:
        """Check that the cluster is idle.

        After random faults, activity may be the last steps of the recovery. The cluster then gets time to finish, and
        must pass the recovery checks again and be idle for much longer, which a loop cannot.
        """
        has_random_faults = self.scenario.chance.for_s > 0
        first = IdleActivity() if has_random_faults else self.checkers.idle_activity
        yield from self._idle_period(first)
        if has_random_faults and first.findings:
            yield from self._advance(LATE_WORK_S)
            yield from self._recover()
            for _ in range(LONG_REST_PERIODS):
                yield from self._idle_period(self.checkers.idle_activity)

    def _idle_period(self, checker: IdleActivity) -> Iterator[float]:
        checker.begin(self.cluster)
        yield from self._advance(REST_S)
        if not self._is_stopped():
            checker.end(self.cluster)

    def _is_deploying(self) -> bool:
        """Whether a deploy may still create a document. Until it has, the checkers see nothing that is missing."""
        since_s = self.cluster.clock.now - DEPLOY_ANSWER_S
        return any(o.operation == "deploy" and o.answered_s is None and o.at_s > since_s for o in self.orders.given)

    def _undrain(self) -> None:
        """Run ``gary undrain`` on the hosts that are still drained, as an operator would."""
        for host in drained_hosts(self.cluster):
            self.orders.give(host, "undrain", "", {})

    def _install_btrfs(self) -> None:
        """Install btrfs-progs on the hosts that already had data when it was to be replicated, as an operator would."""
        for host in active_hosts(self.cluster):
            if host.lacks_btrfs and host.agent is not None:
                states = [deployment.state for deployment in host.agent.deployments.values()]
                owned = (s.service(h.slot) for s in states for h in s.data.home_by_slot.values() if h.node == host.node)
                host.lacks_btrfs = not any(service and service.replicate for service in owned)

    def _release(self) -> None:
        """Run ``gary release`` for slots whose data is on hosts that are permanently gone, as an operator would.

        If a copy of the data is left, run ``gary promote --force`` instead, after trying to turn replication on again.
        """
        now = self.cluster.clock.now
        waiting = {(store.application, store.name): has_copy for store, has_copy in waiting_groups(self.cluster)}
        for (app, slot), has_copy in (dict.fromkeys(self._stranded(), False) | waiting).items():
            if now >= self._released.get((app, slot), -math.inf) + RELEASE_AGAIN_S:
                self._released[app, slot] = now
                host, named = self._rng.choice(self._holders(app)), {"app": app, "slot": slot}
                spec = _spec_on(host, app)
                is_off = spec is not None and not any(service.replicate for service in spec.services)
                last = self.orders.of(app)[-1]
                if has_copy and spec is not None and is_off and not (last.operation == "deploy" and last.error):
                    self._deploy(with_replication(as_written(spec), "hold"))
                elif has_copy:
                    self.orders.give(host, "promote", app, {**named, "force": True})
                else:
                    self.orders.give(host, "release", app, named)

    def _expel_lost_holders(self) -> None:
        """Expel the nodes that are permanently gone while a home waits for their data, as an operator would."""
        hosts, now = active_hosts(self.cluster), self.cluster.clock.now
        there = {host.node for host in hosts}
        agents = [host.agent for host in hosts if host.agent is not None]
        homes = (g.home for agent in agents for g in agent.here.replicator.all_groups() if g.local.voter.is_home)
        for node in sorted({node for home in homes for node in home.awaited_owners} - there):
            if now >= self._released.get(("", node), -math.inf) + RELEASE_AGAIN_S:
                self._released["", node] = now
                self.orders.give(self._rng.choice(hosts), "expel", "", {"node": node})

    def _cancel_stranded_moves(self) -> None:
        """Force the cancellation of moves whose target is permanently gone, as an operator would."""
        hosts = active_hosts(self.cluster)
        there, now = {host.node for host in hosts}, self.cluster.clock.now
        for host in hosts:
            assert host.agent is not None
            for deployment in host.agent.deployments.values():
                for move in deployment.state.data_moves.unanswered:
                    key = deployment.state.name, move.id
                    is_stranded = move.source == host.node and move.target not in there
                    if is_stranded and now >= self._released.get(key, -math.inf) + RELEASE_AGAIN_S:
                        self._released[key] = now
                        arguments = {"app": key[0], "slot": move.slots[0], "force": True}
                        self.orders.give(host, "cancel_move", key[0], arguments)

    def _redeploy_missing_images(self) -> None:
        """Redeploy the applications that have lost an image or never received a private one, as an operator would."""
        for spec in without_images(self.cluster):
            if all(self.cluster.clock.now >= order.at_s + DEPLOY_AGAIN_S for order in self.orders.of(spec.name)):
                self.cluster.counters["images_lost"] += 1
                self._deploy(as_written(spec))

    def _stranded(self) -> dict[tuple[str, Slot], None]:
        hosts = active_hosts(self.cluster)
        there = {host.node for host in hosts}
        return {
            (deployment.name, slot): None
            for host in hosts
            if host.agent is not None
            for deployment in host.agent.deployments.values()
            for slot, assignment in deployment.situation().items()
            if assignment.held and there.isdisjoint(assignment.places)
            if not any(slot in entry.slots for entry in active_groups(deployment.state))
        }

    def _problems(self) -> list[tuple[Checker, str]]:
        problems: list[tuple[Checker, str]] = []
        for checker in self.checkers.healed:
            problems += [(checker, message) for message in checker.judge(self.cluster)]
            if problems:
                break  # An earlier failure, such as in membership, would make the later checks fail too.
        return problems

    def _check_expectations(self, observer: Observer) -> None:
        expect = self.scenario.expect
        for message in (*self._schedule.ineffective, *self._schedule.missed):
            self._add_finding("faults", message)
        if self._specs and not any(sample.kept for sample in observer.samples):
            self._add_finding("kept", "no deployed container ever ran")
        if expect.served and not self.cluster.counters["requests_served"]:
            self._add_finding(Requests.name, "no request was served; a deployment needs frontends or an ingress port")
        for sample in observer.samples:
            if sample.lost > (1.0 - expect.kept) * sample.wanted:
                self._add_finding(
                    "kept",
                    f"{sample.lost} of {sample.wanted} slots were down at once, more than the scenario allows",
                    sample.at_s,
                )
                break
        for recovery in observer.recoveries:
            if expect.recovery_s is not None and (recovery.took_s is None or recovery.took_s > expect.recovery_s):
                took = "until the end of the run" if recovery.took_s is None else f"for {recovery.took_s:.1f} s"
                self._add_finding(
                    "recovery", f"{recovery.slot} of {recovery.deployment} was down {took}", recovery.lost_s
                )
        if expect.sent_bytes_per_s is not None:
            passed_s = max(1e-9, observer.now) * self.scenario.nodes
            rate = self.cluster.network.sent["bytes"] / passed_s
            if rate > expect.sent_bytes_per_s:
                self._add_finding(
                    "traffic", f"agents sent {rate:.0f} bytes per second on average, more than the scenario allows"
                )

    def _own_checks(self) -> list[Check]:
        about = {
            "simulation": "the simulator itself raises no exception",
            "forming": "the cluster forms",
            "faults": "each planned fault has an effect",
            "kept": "the expected share of slots is running at all times",
            "recovery": "no slot is without a container for longer than expected",
            "traffic": "agents send no more traffic than expected",
        }
        return [Check(name, message, sum(f.check == name for f in self._findings)) for name, message in about.items()]

    def _add_finding(self, check: str, message: str, at_s: float | None = None) -> None:
        now = self._observer.now if self._observer else 0.0
        self._findings.append(Finding(check, now if at_s is None else at_s, message))

    # Callbacks for faults and operator actions

    def _start_all(self) -> None:
        for host, _ in self._hosts:
            if host.agent is None:
                self._joins.start(host)
            else:
                self._joins.join_if_needed(host)

    def _holders(self, app: str) -> list[Host]:
        return [
            host
            for host in active_hosts(self.cluster)
            if host.agent is not None
            and any(not app or deployment.state.name == app for deployment in host.agent.deployments.values())
        ]

    def _apps(self) -> list[str]:
        last = {order.app: order.operation for order in self.orders.given if order.operation in ("deploy", "remove")}
        return [spec.name for spec in self._specs if last.get(spec.name) != "remove"]

    def _order(self, host: Host, operation: str, app: str, arguments: dict[str, object]) -> None:
        self.orders.give(host, operation, app, arguments)

    def _deploy(self, spec: Spec) -> None:
        out = expelled(self.cluster)
        able = [host for host in command_hosts(self.cluster) if host.node not in out]
        if able:
            self.orders.give(self._rng.choice(able), "deploy", spec.name, {"spec": to_json(spec)})


def _spec_on(host: Host, app: str) -> Spec | None:
    states = () if host.agent is None else (deployment.state for deployment in host.agent.deployments.values())
    return next((state.spec for state in states if state.name == app), None)


def _canaries(specs: list[Spec]) -> list[bytes]:
    words = {spec.name for spec in specs} | {service.image for spec in specs for service in spec.services}
    words.add(LOGIN.fields["password"])
    values = FORMS if any(service.files for spec in specs for service in spec.services) else ()
    return [*(word.encode() for word in sorted(words) if len(word) >= CANARY_SIZE_MIN), *values]
