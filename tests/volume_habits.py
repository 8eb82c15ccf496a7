"""The steps of ``volume_sequences`` that users take outside Gary, with Docker, Compose and the shell.

If Gary says that data is missing, the user must have taken it away. The sequence then follows Gary's advice.
"""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, Protocol

from tests.volume_files import ANONYMOUS, PATH, VOLUMES, File, volume_named, volume_of
from tests.volume_oracle import Container
from tests.volume_sequences import HOSTS, MarkedCluster, Refused, Sequence

REMEDIES = ("restore", "accept", "restore an old copy")
BACKUP_S = 8
SECOND_INSTANCE_S = 60


class UsedCluster(MarkedCluster, Protocol):
    """A cluster on whose hosts the user has a shell. The directory ``PATH`` is on a disk of its own."""

    def on_disk(self, host: str) -> dict[str, Collection[int]]:
        """Return the marks in each ordinary volume and directory of the host that has any."""

    def prune(self, host: str) -> None:
        """Remove the volumes that no container has."""

    def prune_containers(self, host: str) -> None:
        """Remove the containers that do not run."""

    def delete(self, host: str, volume: str) -> None:
        """Remove a named volume unless a container has it, or remove the directory and create it again."""

    def restore(self, host: str, volume: str, marks: Collection[int]) -> None: ...

    def set_mounted(self, host: str, *, is_mounted: bool) -> None: ...

    def docker(self, verb: str, container: Container) -> None:
        """Run ``docker stop`` or ``docker start``."""

    def compose_up(self, host: str, file: File) -> list[Container]:
        """Raises ``Refused`` if the name of a replicated volume cannot be mounted there."""

    def compose_down(self, host: str) -> None: ...


class UserSequence(Sequence):
    cluster: UsedCluster

    def __init__(self, cluster: UsedCluster) -> None:
        super().__init__(cluster)
        self._taken: dict[tuple[str, str], tuple[Collection[int], str]] = {}
        """The marks that were taken from each host and volume, and the remedy if Gary misses them."""
        self._remedied: set[tuple[str, str]] = set()
        self._unmounted: set[str] = set()
        self._exported_to: list[str] = []
        self._has_released = False
        self._left_by_rename: set[str] = set()
        """The volumes that still belong to the removed application, because the renamed one has not mounted them."""

    def release(self, host: str, service: str) -> None:
        self._has_released = True
        super().release(host, service)

    def restart_agent(self, host: str) -> None:
        with self._step("restart_agent", host):
            self.cluster.restart_agent(host)
            self._booted.add(host)

    def prune(self, host: str, remedy: str) -> None:
        with self._step("prune", host, remedy), self._taking(host, remedy):
            kept = self.file.written({service for place, service, _ in self._kept if place == host})
            protected = kept.intersection(self.cluster.on_disk(host) if self.file.mode == "off" else ())
            self.cluster.prune(host)
            assert protected.issubset(self.cluster.on_disk(host)), "the prune has removed a stopped service's volume"
            is_used = any(each.host == host and ANONYMOUS in each.marks for each in self.cluster.containers())
            if not is_used and ANONYMOUS not in self.cluster.on_disk(host):  # It may have had no mark yet.
                self._taken.setdefault((host, ANONYMOUS), ((), remedy))

    def prune_containers(self, host: str) -> None:
        with self._step("prune_containers", host):
            self.cluster.prune_containers(host)

    def delete(self, host: str, volume: str, remedy: str) -> None:
        with self._step("delete", host, volume, remedy), self._taking(host, remedy):
            self.cluster.delete(host, volume)

    def boot_without_disk(self, host: str) -> None:
        """Reboot a host whose directory has data, and leave that disk unmounted until Gary misses it."""
        with self._step("boot_without_disk", host):
            self._boot()
            if host not in self._unmounted and (marks := self.cluster.on_disk(host).get(PATH)):
                self._power_off(host)
                self.cluster.set_mounted(host, is_mounted=False)
                self.off, self._taken[host, PATH] = host, (marks, "mount")
                self._unmounted.add(host)
                self._boot()

    def back_up_cold(self, service: str, starter: str) -> None:
        """Stop a container as a backup tool does. ``docker`` or ``gary`` starts it again."""
        with self._step("back_up_cold", service, starter):
            (container,) = (each for each in self.cluster.containers() if each.service == service)
            self.cluster.docker("stop", container)
            self._wait(BACKUP_S)
            assert all(each.service != service for each in self.cluster.containers()), "it runs during the backup"
            self._until(lambda: "stopped by hand" in str(self._problems()), "the stop is not reported")
            if starter == "docker":
                self.cluster.docker("start", container)
            else:
                assert self._adjust(container.host, "start", "")

    def compose_up_by_habit(self, service: str) -> None:
        with self._step("compose_up_by_habit", service):
            host, file = self.host_of(service), replace(self.file, services={service: self.file.services[service]})
            self.cluster.compose_up(host, file)
            began_s = self.cluster.now_s()
            self._until(lambda: "second_instance" in str(self._problems()), "the second instance is not reported")
            assert self.cluster.now_s() < began_s + SECOND_INSTANCE_S
            self.cluster.compose_down(host)

    def rename(self, host: str, file: File) -> None:
        """Deploy the removed application under the file's name."""
        with self._step("rename", host, file):
            self._forget_anonymous()
            self._generations.clear()
            self._left_by_rename = set(VOLUMES)
            self._deploy(host, file)

    def export_data(self, host: str) -> list[str]:
        """Return the hosts that have the removed application's data, which must be complete there."""
        with self._step("export_data", host):
            required = [volume for volume in VOLUMES if self._oracle.marks[volume]]
            rows = []
            with contextlib.suppress(*() if required else (Refused,)):
                rows = self.cluster.command(host, "export-data")["data"]
            for row in rows:
                if row["kind"] != ANONYMOUS and (row["host"], volume := volume_named(row["name"])) not in self._taken:
                    marks = {volume: self.cluster.on_disk(row["host"]).get(volume, ())}
                    self._oracle.check(Container(row["host"], "the export", "", marks))
        hosts = sorted({row["host"] for row in rows})
        self._exported_to = hosts if len(hosts) == 1 else []
        return hosts

    def come_from_compose(self, host: str, file: File, takes_over: bool) -> None:
        """Let Compose write to whatever the host has, and deploy. If Gary asks, choose Compose's data."""
        with self._step("come_from_compose", host, file, takes_over):
            self._forget_anonymous()
            try:
                former, containers = set().union(*self._oracle.marks.values()), self.cluster.compose_up(host, file)
            except Refused:
                assert host not in self._exported_to, "Compose cannot use the exported data"
                return
            self._exported_to = []
            self._observe(writes=False)  # A start that has raced with the removal cannot have Compose's marks.
            self._write(containers)
            self._oracle.is_taken_over = takes_over
            if not takes_over:
                self.cluster.compose_down(host)
                self._forget_anonymous()
            if not self._deploy(HOSTS[0], file, take_over=takes_over):
                assert re.search(f"--use-data {host}(?!:)", self._refusal), self._refusal
                for mount, seen in (each for container in containers for each in container.marks.items()):
                    self._oracle.marks[volume_of(mount)] -= former.difference(seen)
                assert self._deploy(HOSTS[0], file, take_over=takes_over, use_data=[host]), self._refusal
            self._converge()
            self.cluster.compose_down(host)

    def _deploy_as_advised(self, file: File) -> bool:
        """Once the user has deleted or released data, Gary may ask about older copies. Choose by the marks."""
        chosen: list[str] = []
        while not self._deploy(HOSTS[0], file, use_data=chosen):
            labels = set(re.findall(r"--use-data (h[\w:]+)", self._refusal)).difference(chosen)
            if not labels or not (self._oracle.replaced or self._has_released):
                return False
            chosen.append(max(sorted(labels), key=self._newest_mark))
        return True

    def _newest_mark(self, label: str) -> float:
        """Replicated storage, which cannot be read from here, always has newer data than an ordinary copy."""
        return math.inf if ":" in label else max(map(max, self.cluster.on_disk(label).values()), default=0)

    def _forget_anonymous(self) -> None:
        self._oracle.is_taken_over = False
        self._oracle.give_up(ANONYMOUS)

    @contextlib.contextmanager
    def _taking(self, host: str, remedy: str):
        before = self.cluster.on_disk(host)
        yield
        for volume in before.keys() - self.cluster.on_disk(host):
            self._taken[host, volume] = before[volume], remedy
            self._oracle.replaced.add(volume)  # The engine may be creating it again at this moment.

    def _observe(self, *, writes: bool = True) -> None:
        self._left_by_rename -= {volume_of(mount) for _, mount in self.file.mounts()}
        for (_, volume), (marks, remedy) in self._taken.items():
            is_removed = self._is_removed or volume in self._left_by_rename
            if is_removed and remedy != "mount" and self._oracle.marks[volume].issubset(marks):
                self._oracle.give_up(volume)
        super()._observe(writes=writes)

    def _problems(self) -> list[Mapping[str, Any]]:
        status = self._status() or {}
        return [*status.get("problems", ()), *status.get("other_problems", ())]

    def _is_converged(self) -> bool:
        is_converged = super()._is_converged()
        for problem in self._problems() if not self._is_removed and (is_converged or self._taken) else ():
            place = problem["node_name"], volume_named(problem["cause"])
            if problem["code"] == "data_missing" and place in self._taken:
                self._follow_advice(*place, problem["fix"])
                is_converged = False
            elif problem["code"] in ("data_missing", "data_replaced"):
                assert place in {*self._taken, *self._remedied}, f"nobody has touched that data: {problem}"
        return is_converged

    def _follow_advice(self, host: str, volume: str, advice: str) -> None:
        marks, remedy = self._taken.pop((host, volume))
        self._remedied.add((host, volume))
        self.steps[-1] += f"; {remedy}: {volume} on {host}"
        if remedy == "mount":
            self.cluster.set_mounted(host, is_mounted=True)
            self._unmounted.remove(host)
        elif remedy == "accept" or volume == ANONYMOUS:
            (slot,) = re.findall(r"gary accept \w+/(\S+) --empty", advice)
            accepted = self.cluster.command(host, "accept", slot)["accepted"]
            self._oracle.give_up(*(volume_named(each["cause"]) for each in accepted if each["code"] == "data_missing"))
        else:
            self.cluster.restore(host, volume, marks if remedy == "restore" else [min(marks)])
