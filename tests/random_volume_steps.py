"""Draws the steps of a ``volume_habits.UserSequence``."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import hypothesis
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.volume_files import MODES, PATH, VOLUMES, File, edited, first_files
from tests.volume_habits import REMEDIES, UserSequence
from tests.volume_sequences import FAILOVER_S, HOSTS

RULES_PER_SEQUENCE = 5


class RandomSteps(RuleBasedStateMachine):
    """Draws the steps of one sequence. The pause after a step is often too short for its work to finish."""

    def __init__(self, begin: Callable[[int], UserSequence]) -> None:
        super().__init__()
        self._begin = begin
        self._is_begun = False

    @initialize(data=st.data(), seed=st.integers(0, 99), file=first_files())
    def first_deploy(self, data: st.DataObject, seed: int, file: File) -> None:
        hypothesis.assume(seed)  # Every run begins with the same, simplest example.
        self._draw = data.draw
        host, pause_s = self._one_of(*HOSTS), self._one_of(None, None, None, 0.3, 2)
        takes_over = self._one_of(False, False, True)
        self.it, self._is_begun = self._begin(seed), True
        if takes_over:
            self.it.come_from_compose(host, file, True)
        else:
            assert self.it.deploy(host, file), self.it.steps
        self._pause(pause_s)

    @rule()
    def edit(self) -> None:
        self.it.deploy(self._host(), self._draw(edited(self.it.file)))
        self._pause()

    @rule()
    def edit_and_roll_back(self) -> None:
        self.edit()
        self.it.rollback(self._host())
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
        self.it.stop(self._host(), self._one_of("", *self.it.file.services))
        self._pause()
        self._maybe(self.toggle_power, self.edit, self.move)
        self.it.start(self._host())
        self._pause()

    @rule()
    def move(self) -> None:
        service = self._one_of(*self.it.file.services)
        sources = [each.host for each in self.it.cluster.containers() if each.service == service][:1]
        self.it.move(self._host(), service, self._one_of(*(host for host in HOSTS if host not in sources)))
        self._pause()
        self._maybe(self.edit)

    @rule()
    def lose_writer(self) -> None:
        """Switch off a host that has data, for long enough that another one can take over."""
        writers = [(each.host, each.service) for each in self.it.cluster.containers() if each.marks]
        host, service = self._one_of(*sorted(writers) or itertools.product(HOSTS, self.it.file.services))
        if not self.it.off:
            self.it.power_off(host)
        self.it.wait(FAILOVER_S if self.it.file.mode == "failover" else 8)
        if command := self._one_of(None, self.it.release if self.it.file.mode == "off" else self.it.promote):
            command(self._host(), service)
            self._pause()
        self._maybe(self.remove_and_redeploy, self.edit)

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
        self.it.prune(self._place_of_data()[0], self._one_of(*REMEDIES))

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

    def _maybe(self, *steps: Callable[[], None]) -> None:
        if index := self._draw(st.integers(0, len(steps))):
            steps[index - 1]()

    def _host(self) -> Any:
        return self._one_of(*(host for host in HOSTS if host != self.it.off))

    def _pause(self, *choices: float | None) -> None:
        """Wait for one of ``choices`` seconds. None means until the cluster has settled."""
        seconds = self._one_of(*choices or (8 if self.it.off else None, 0, 0.1, 0.4, 1, 4))
        if seconds is None:
            self.it.settle()
        elif seconds:
            self.it.wait(seconds)


def run_random(begin: Callable[[int], UserSequence], seed: int) -> None:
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
    run_state_machine_as_test(hypothesis.seed(seed)(lambda: RandomSteps(begin)), settings=settings)
