"""The steps that take programs from Docker Compose to Gary and back, with a check of their data after each one."""

from __future__ import annotations

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

from tests.engines.hosts import Cluster, cluster, in_parallel
from tests.engines.requirement import docker_compose, require_btrfs, require_engines, require_programs
from tests.programs.clients import Program
from tests.programs.project import TIMEOUT_S, Project, directory_on_disks

RECORDS_PER_STEP = 10
READ_PAUSE_S = 1.0
BEFORE_POWER_CUT_S = 2.0
"""The time from the last write to a power cut. Redis and Mosquitto save once a second."""
_YAML_BLOCK = re.compile(r"^  services:\n(  .*\n)+", re.MULTILINE)
"""What ``gary export-data`` asks the user to add to the Compose file."""


class Journey:
    """Programs that begin on the first of three hosts. They take each step at the same time."""

    def __init__(self, hosts: Cluster, programs: Sequence[Program]) -> None:
        self._hosts = hosts
        self._programs = programs
        self._origin = hosts.hosts[0]
        self._records: dict[Program, set[str]] = {program: set() for program in programs}
        self._began_at = time.monotonic()

    def start_under_compose(self) -> None:
        def start(program: Program) -> None:
            program.project.compose("up", "--detach")
            program.project.retry(program.set_up, "the first start")
            self._write(program, "first")

        self._each(start)

    def cut_power_under_compose(self) -> None:
        """The control: the host loses power and boots, and Docker restarts the containers."""
        assert self._origin.disk is not None
        self._origin.disk.sync()
        synced = {program: set(records) for program, records in self._records.items()}
        self._each(lambda program: self._write(program, "unsynced"))
        time.sleep(BEFORE_POWER_CUT_S)
        unsynced = self._programs[0].project.file.with_name("unsynced")
        self._origin.machine.run(["tee", str(unsynced)], stdin="only in memory")
        self._origin.cut_power()
        self._origin.power_on()
        assert not self._origin.machine.run(["sh", "-c", f"! test -e {unsynced} || cat {unsynced}"])
        self._each(lambda program: self._check(program, "control", None if program.syncs else synced[program]))

    def take_over(self) -> None:
        self._hosts.start_agents(len(self._hosts.hosts))

        def take(program: Program) -> None:
            program.project.deploy("--take-over", "--yes")
            self._check(program, "takeover")
            assert all(program.project.container(service)[1].slot for service in program.project.services)

        self._each(take)

    def replicate(self) -> None:
        def turn_on(program: Program) -> None:
            with program.project.editing() as file:
                file["x-gary"] = {"replicate": True, "partition": "failover"}
            program.project.deploy()
            self._check(program, "replication")

        self._each(turn_on)

    def drill(self) -> None:
        """Drill from a copy and from a backup."""

        def both(program: Program) -> None:
            project = program.project
            self._origin.machine.outside(project.file.with_name("backup.env")).write_text("RESTIC_PASSWORD=test\n")
            with project.editing() as file:
                file["x-gary"]["backup"] = {"repository": f"{project.file.parent}-backups", "secret": "backup"}
                file["secrets"] = {"backup": {"file": "backup.env"}}
            project.deploy()
            time.sleep(BEFORE_POWER_CUT_S)
            self._wait_for_copies(project, time.monotonic())
            self._drill_under_load(program)
            self._origin.agent.gary("backup", project.name, timeout_s=2 * TIMEOUT_S)
            self._drill_under_load(program, "--backup")
            self._check(program, "drill")

        self._each(both)

    def _drill_under_load(self, program: Program, *flags: str) -> None:
        """Assert that the drill has all records, and that each request of a client of the original succeeds."""
        command, records = ("drill", program.name, *flags, "--check", program.count, "--json"), self._records[program]
        program.project.retry(program.read, "a read before the drill")
        with ThreadPoolExecutor() as pool:
            drill = pool.submit(self._origin.agent.run, *command, timeout_s=2 * TIMEOUT_S)
            while not wait([drill], timeout=READ_PAUSE_S).done:
                assert program.read() == records
        assert drill.result().exit_code == 0, drill.result().output
        report = json.loads(drill.result().output)
        print(
            f"{program.name}: drill from a {report['source']}: healthy after {report['healthy_after_s']} s", flush=True
        )
        (check,) = report["checks"]
        assert int(check["drill"]["output"]) == int(check["live"]["output"]) >= len(records)

    def fail_over(self) -> None:
        """Cut the power once ``gary status`` shows that the copies are current. The host boots after the check."""
        time.sleep(BEFORE_POWER_CUT_S)
        saved_at = time.monotonic()
        self._each(lambda program: self._wait_for_copies(program.project, saved_at))
        self._origin.cut_power()
        self._each(lambda program: self._check(program, "failover"))
        self._origin.boot()

    def move_back(self) -> None:
        def move(program: Program) -> None:
            project = program.project
            self._wait_for_copies(project, time.monotonic())
            for service in project.services:
                if service in self._replicated(project) and project.container(service)[0] is not self._origin:
                    self._move_to_origin(project, service)
            self._check(program, "move")
            assert {project.container(service)[0] for service in self._replicated(project)} == {self._origin}

        self._each(move)

    def return_to_compose(self) -> None:
        def leave(program: Program) -> None:
            project = program.project
            self._origin.agent.gary("remove", project.name)
            exported = self._origin.agent.run("export-data", project.name)
            assert exported.exit_code == 0, exported.talk
            assert f"On {self._origin}," in exported.output
            if additions := _YAML_BLOCK.search(exported.output):
                override = project.file.with_name("compose.override.yaml")
                self._origin.machine.outside(override).write_text(additions[0])
            project.compose("up", "--detach")
            self._check(program, "return")
            assert not any(project.container(service)[1].slot for service in project.services)

        self._each(leave)

    def _move_to_origin(self, project: Project, service: str) -> None:
        """The host has just booted, and can have a current copy before the others learn that its engine is up."""
        agent, move = self._origin.agent, ("move", f"{project.name}/{service}", "--to", self._origin.name)
        project.eventually(lambda: agent.run(*move, "--dry-run").exit_code == 0, "the first host can run it again")
        agent.gary(*move, timeout_s=TIMEOUT_S)

    def _each(self, step: Callable[[Program], None]) -> None:
        in_parallel(step, self._programs)

    def _write(self, program: Program, step: str) -> None:
        records = [f"{step}{number}" for number in range(RECORDS_PER_STEP)]
        program.project.retry(lambda: program.write(records), f"a write after the {step}")
        self._records[program].update(records)

    def _check(self, program: Program, step: str, at_least: set[str] | None = None) -> None:
        """Assert that the program has all its records, or those ``at_least``, and that it accepts more."""
        found = program.project.retry(program.read, f"a read after the {step}")
        written = self._records[program]
        elapsed_s = time.monotonic() - self._began_at
        print(f"{elapsed_s:4.0f} s {program.name}: {step}: {len(found)} of {len(written)} records", flush=True)
        assert (written if at_least is None else at_least) <= found <= written, f"{step}: {sorted(found ^ written)}"
        self._records[program] = found
        self._write(program, step)

    def _groups(self, project: Project) -> list[dict[str, Any]]:
        return list(self._origin.agent.ask(f"/v1/deployments/{project.name}").get("replication", ()))

    def _replicated(self, project: Project) -> set[str]:
        return {slot.partition("/")[0] for group in self._groups(project) for slot in group["slots"]}

    def _wait_for_copies(self, project: Project, since: float) -> None:
        """Wait until every group has three voters, and two copies with all writes until ``since``."""

        def is_protected(group: dict[str, Any]) -> bool:
            waited_s = time.monotonic() - since
            current = [copy for copy in group["copies"] if copy["age_s"] is not None and copy["age_s"] + 1 < waited_s]
            return len(current) == 2 and len(group["voters"]) == 3

        project.eventually(lambda: (groups := self._groups(project)) and all(map(is_protected, groups)), "new copies")


@contextlib.contextmanager
def journey(*kinds: type[Program]) -> Iterator[Journey]:
    """Start three hosts with their own disks. Only the first has the programs' images and projects."""
    require_engines()
    require_btrfs()
    require_programs("nft", "curl")
    docker_compose()
    with cluster(3, has_disks=True) as hosts, directory_on_disks(hosts) as parent:
        in_parallel(lambda image: image.give_to(hosts.hosts[0]), [image for kind in kinds for image in kind.images])
        yield Journey(hosts, [kind(Project(hosts, parent, kind.name)) for kind in kinds])
