"""Draws the steps of a ``volume_restores.RestoreSequence``."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.volume_files import MODES, PATH, VOLUMES, File, edited, first_files
from tests.volume_habits import REMEDIES
from tests.volume_restores import RestoreSequence
from tests.volume_sequences import CRASH, CUT_OFF, FAILOVER_S, HOSTS, POWER_CUT

RULES_PER_SEQUENCE = 5


class RandomSteps(RuleBasedStateMachine):
    """Draws the steps of one sequence. The pause after a step is often too short for its work to finish."""

    def __init__(self, begin: Callable[[int], RestoreSequence]) -> None:
        super().__init__()
        self._begin = begin
        self._is_begun = False

    @initialize(data=st.data(), seed=st.integers(0, 99), file=first_files())
    def first_deploy(self, data: st.DataObject, seed: int, file: File) -> None:
        hypothesis.assume(seed)  # Every run begins with the same, simplest example.
        self._draw = data.draw
        host, pause_s = self._one_of(*HOSTS), self._one_of(None, None, None, 0.3, 2)
        beginning = self._one_of("deploy", "deploy", "take over", "deploy", "take over", "missed deploy")
        self.it, self._is_begun = self._begin(seed), True
        if beginning == "take over":
            self.it.come_from_compose(host, file, True)
        elif beginning == "missed deploy":
            self._deploy_twice(host, file)
        else:
            assert self.it.deploy(host, file), self.it.steps
        self._pause(pause_s)

    def _deploy_twice(self, absent: str, file: File) -> None:
        """Deploy while a host is off, and again through that host before it reaches another."""
        file = replace(file, mode="off" if file.mode == "off" else "hold")  # Two hosts are too few to fail over.
        self.it.power_off(absent)
        self.it.wait(8)
        assert self.it.deploy(self._host(), file), self.it.steps
        self.it.wait(8)
        self.it.isolate(absent, CUT_OFF)
        self.it.wait(self._one_of(0.4, 4, 15))
        self.it.deploy(absent, file)
        self.it.wait(8)
        self.it.boot()

    @rule()
    def edit(self) -> None:
        self.it.deploy(self._risky_host(), self._draw(edited(self.it.file)))
        self._pause()

    @rule()
    def edit_and_roll_back(self) -> None:
        self.edit()
        self.it.rollback(self._risky_host())
        self._pause()

    @rule()
    def remove_and_redeploy(self) -> None:
        self.it.remove(self._host())
        self._pause()
        self._maybe(self.toggle_power)
        file = self.it.file
        self.it.deploy(self._host(), self._draw(edited(file) | st.sampled_from((replace(file, mode="off"), file))))
        self._pause()

    @rule()
    def stop_and_start(self) -> None:
        self.it.stop(self._risky_host(), self._one_of("", *self.it.file.services))
        self._pause()
        self._maybe(self.toggle_power, self.edit, self.move, self.prune)
        self.it.start(self._risky_host())
        self._pause()

    @rule()
    def restart(self) -> None:
        self._maybe(self._settle)
        command = self._one_of(self.it.restart, self.it.restart, self.it.recreate)
        command(self._risky_host(), self._one_of("", *self.it.file.services))
        self._pause()

    @rule()
    def scale(self) -> None:
        service = self._one_of(*self.it.file.services)
        if self._one_of(False, True):
            self.it.deploy(self._host(), replace(self.it.file, shared=(service,)))
        self.it.scale(self._risky_host(), service, self._one_of(0, 2, 3))
        self._pause()
        self._maybe(self.toggle_power, self.edit, self.move, self.lose_writer)
        self.it.scale(self._risky_host(), service, 1)
        self._pause()

    @rule()
    def run(self) -> None:
        self.it.run(self._host(), self._one_of(*self.it.file.services))

    @rule()
    def command_outdated_host(self) -> None:
        """With ``heal``, an isolated host would go its own way, as the file asks."""
        if self.it.file.mode == "heal":
            self.it.deploy(self._host(), replace(self.it.file, mode="failover"))
        self._settle()
        if self.it.file.mode == "heal":
            return
        host, isolation = self._one_of(*HOSTS), self._one_of("", *self.it.cluster.isolations)
        if isolation == CUT_OFF and self._one_of(False, True):
            self.it.isolate(host, isolation)
        else:
            self.it.power_off(host)
        self.it.deploy(self._host(), replace(self.it.file, version=self.it.file.version + 1))
        self._maybe(partial(self.it.stop, self._host(), self._one_of(*self.it.file.services)))
        self.it.wait(FAILOVER_S if self.it.file.mode == "failover" else 8)
        if not isolation:
            self.it.boot()
        elif not self.it.isolation:
            self.it.isolate(host, isolation)
            self.it.wait(self._one_of(0.4, 4, 15))
        for _ in range(self._one_of(1, 1, 2)):
            self._one_of(*self._commands_for(host))()
        self._pause(0, 1, 8)
        self.it.boot()
        self._pause()

    def _commands_for(self, host: str) -> list[Callable[[], object]]:
        it, service = self.it, self._one_of(*self.it.file.services)
        commands = [partial(each, host, service) for each in (it.restart, it.recreate, it.stop, it.start, it.run)]
        return [*commands, partial(it.scale, host, service, self._one_of(0, 2)), partial(it.deploy, host, it.file)]

    @rule()
    def restore_backup(self) -> None:
        self.it.deploy(self._host(), replace(self.it.file, has_backups=True))
        self._settle()
        self.it.back_up(self._risky_host(6))
        self._maybe(self.edit, self.move, self._switch_off_writer)
        self._go_back(8)

    @rule()
    def restore_snapshot(self) -> None:
        self.it.note_snapshot(self._host(), self._one_of(*self.it.file.services))
        self._maybe(self.move)
        self._go_back(3)

    def _go_back(self, duration_s: float) -> None:
        self.it.go_back(self._risky_host(duration_s))
        self._one_of(self._pause, self._switch_off_writer)()

    @rule()
    def move(self) -> None:
        service = self._one_of(*self.it.file.services)
        sources = [each.host for each in self.it.cluster.containers() if each.service == service][:1]
        self.it.move(self._risky_host(5), service, self._one_of(*(host for host in HOSTS if host not in sources)))
        self._pause()
        self._maybe(self.edit)

    @rule()
    def lose_writer(self) -> None:
        service = self._switch_off_writer()
        if command := self._one_of(None, self.it.release if self.it.file.mode == "off" else self.it.promote):
            command(self._host(), service)
            self._pause()
        self._maybe(self.remove_and_redeploy, self.edit)

    def _switch_off_writer(self) -> str:
        """Switch off a host with data for long enough that another can take over. Return its service."""
        writers = [(each.host, each.service) for each in self.it.cluster.containers() if each.marks]
        host, service = self._one_of(*sorted(writers) or itertools.product(HOSTS, self.it.file.services))
        if not self.it.off:
            self.it.power_off(host)
        self.it.wait(FAILOVER_S if self.it.file.mode == "failover" else 8)
        return service

    @rule()
    def toggle_power(self) -> None:
        if self.it.off:
            self.it.boot()
        elif host := self._one_of(*HOSTS, ""):
            self.it.power_off(host)
        else:
            self.it.reboot_all()
        self._pause()

    @rule()
    def restart_agent(self) -> None:
        self.it.restart_agent(self._host())
        self._pause()

    @rule()
    def prune(self) -> None:
        host = self._place_of_data()[0]
        self._maybe(partial(self.it.prune_containers, host))
        self.it.prune(host, self._one_of(*REMEDIES))

    @rule()
    def take_data_from_stopped_services(self) -> None:
        self._settle()
        self.it.stop(self._host())
        self.it.settle()
        self._one_of(self.prune, self._delete)()
        self._maybe(self.restart_agent, self.toggle_power, self.edit, self.move)
        self.it.start(self._host())
        self._pause()

    @rule()
    def boot_without_disk(self) -> None:
        self.it.boot_without_disk(self._place_of_data(PATH)[0])
        self._pause()

    @rule()
    def use_docker_beside_gary(self) -> None:
        self._settle()
        running = sorted(self.it.cluster.containers(), key=lambda each: each.service)
        if writers := [each for each in running if {"state", "uploads"}.intersection(each.marks)]:
            writer = self._one_of(*writers)
            if starter := self._one_of("docker", "gary", ""):
                self.it.back_up_cold(writer.service, starter)
            else:
                self.it.compose_up_by_habit(writer.service)
            self._pause()

    @rule()
    def rename(self) -> None:
        file = self._remove()
        self.it.rename(self._host(), replace(file, renamed="" if file.renamed else "store"))
        self._pause()

    @rule()
    def go_to_compose_and_back(self) -> None:
        file = self._remove()
        hosts = self.it.export_data(self._host()) if self._one_of(True, False) else ()
        services = {name: mounts.replace(":ro", "") for name, mounts in file.services.items()}
        file = replace(file, services=services, exempt=())
        self.it.come_from_compose(self._one_of(*hosts or HOSTS), file, self._one_of(True, False))

    def _remove(self) -> File:
        """Remove the application, and perhaps some data. Return its file, perhaps with another mode."""
        self._settle()
        self.it.remove(self._host())
        self.it.settle()
        if self._one_of(False, False, False, True):
            self._one_of(self.prune, self._delete)()
        return replace(self.it.file, mode=self._one_of(self.it.file.mode, self._one_of(*MODES)))

    def _settle(self) -> None:
        if not self.it.is_settled:
            self.it.settle()

    def _delete(self) -> None:
        host, volume = self._place_of_data(*VOLUMES)
        if volume and not self.it.cluster.containers():
            self.it.prune_containers(host)
            self.it.delete(host, volume, self._one_of(*REMEDIES))

    def _place_of_data(self, *volumes: str) -> tuple[str, str]:
        """Return a host that is on, and if possible one of ``volumes`` of which it has an ordinary copy."""
        places = ((host, volume) for host in HOSTS if host != self.it.off for volume in self.it.cluster.on_disk(host))
        return self._one_of(
            *sorted(each for each in places if not volumes or each[1] in volumes) or [(self._host(), "")]
        )

    def teardown(self) -> None:
        if self._is_begun and not self.it.has_failed:
            self.it.finish()

    def _one_of(self, *choices: Any) -> Any:
        return self._draw(st.sampled_from(choices))

    def _maybe(self, *steps: Callable[[], object]) -> None:
        if index := self._draw(st.integers(0, len(steps))):
            steps[index - 1]()

    def _host(self) -> Any:
        return self._one_of(*(host for host in HOSTS if host != self.it.off))

    def _risky_host(self, duration_s: float = 1) -> str:
        """Return a host for a command. Perhaps a fault strikes within ``duration_s``, more often early than late."""
        host = self._host()
        if fault := self._one_of("", "", CRASH, POWER_CUT):
            writers = sorted({each.host for each in self.it.cluster.containers() if each.marks})
            after_s = round(duration_s * (self._one_of(*range(100)) / 100) ** 2, 3)
            self.it.strike(self._one_of(host, *writers, *HOSTS), fault, after_s)
        return host

    def _pause(self, *choices: float | None) -> None:
        """Wait for one of ``choices`` seconds. None means until the cluster has settled."""
        seconds = self._one_of(*choices or (8 if self.it.off else None, 0, 0.1, 0.4, 1, 4))
        if seconds is None:
            self.it.settle()
        elif seconds:
            self.it.wait(seconds)


def run_random(begin: Callable[[int], RestoreSequence], seed: int, steps: type[RandomSteps] = RandomSteps) -> None:
    """Run one random sequence. ``begin`` gets a seed for the cluster, and returns an empty sequence.

    Within one longer run, Hypothesis would spend most of the time on near copies of earlier sequences.
    """
    settings = hypothesis.settings(
        max_examples=1,
        stateful_step_count=RULES_PER_SEQUENCE,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
        verbosity=hypothesis.Verbosity.quiet,
        report_multiple_bugs=False,
        deadline=None,
        database=None,
    )
    run_state_machine_as_test(hypothesis.seed(seed)(lambda: steps(begin)), settings=settings)
