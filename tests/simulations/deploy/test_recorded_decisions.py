"""A deploy decides as recorded: the same plan or refusal, hosts, data, notes and warnings.

After a change on purpose, run this module with ``python -m``, and read the difference in ``recorded_decisions.txt``.
Each case begins with data on a known host and waits for each step, so that neither chance nor timing decides.
"""

from __future__ import annotations

import contextlib
import random
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gary import compose
from gary.cli.uploads.deploy_bundle import create_bundle
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.model.errors import CommandError
from gary.protocol.operations import Operation
from gary.runtime.base import volume_name
from gary.runtime.other_containers import OtherContainer, OtherMount, OtherVolume
from gary.spec import Mount, Spec, has_home, to_json
from gary.spec.host_data import host_path_of, written_data
from tests.simulations.marked_cluster import Simulated
from tests.simulations.support import asked
from tests.volume_files import ANONYMOUS, EDITS, MODES, QUEUE, VOLUMES, File, is_allowed
from tests.volume_habits import UserSequence
from tests.volume_sequences import HOSTS, Refused

RECORDED = Path(__file__).with_name("recorded_decisions.txt")
REPOSITORY = Path(__file__).parents[3]
SAMPLES = sorted((*REPOSITORY.glob("docs/orders"), *REPOSITORY.glob("tests/programs/projects/*")))
FAILOVER = "x-gary: {replicate: true, partition: failover}"
SEQUENCES, STEPS = 9, 5
_FIELDS = ("seeds_needless", "kept_mounts", "updated_mounts", "absent_paths", "host_paths")


class Log:
    """The lines of one case. A message that was seen before has only its number."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._numbers: dict[str, int] = {}

    def plan(self, step: str, reply: Mapping[str, Any]) -> None:
        services: dict[str, list[str]] = {}
        for row in (*reply["changes"], *reply.get("host_loss", ())):
            services.setdefault(row.get("action") or row["outcome"], []).append(row["service"])
        parts = [" ".join([word, *names]).strip() for word, names in services.items()]
        parts += ["together " + "+".join(each["services"]) for each in reply.get("together", ())]
        parts += [" ".join([name, *reply[name]]) for name in _FIELDS if reply.get(name)]
        parts += [f"take over on {reply['take_over']['node_name']}"] if reply.get("take_over") else []
        messages = [*(f"note: {each}" for each in reply["notes"]), *(f"warning: {each}" for each in reply["warnings"])]
        self._add(f"{step}: {', '.join(parts)}", messages)

    def refusal(self, step: str, text: str) -> None:
        self._add(f"{step}: refused", [text])

    def _add(self, line: str, messages: list[str]) -> None:
        messages = [re.sub(r"written \d+ \w+ ago", "written N ago", each) for each in messages]
        self.lines.append(line + "".join(f" [{self._numbers[each]}]" for each in messages if each in self._numbers))
        for each in (each for each in messages if each not in self._numbers):
            self._numbers[each] = len(self._numbers) + 1
            self.lines.append(f"  [{self._numbers[each]}] {each}")


class Sample:
    """A sample project on three hosts. Its commands go to the first, and pack its files as the CLI does."""

    def __init__(self, directory: Path, settings: str) -> None:
        simulated = Simulated()
        self.log, self.cluster, self.hosts = Log(), simulated.cluster, simulated.hosts
        self._sources = [compose.Source(directory / "compose.yaml"), compose.Source(None, settings or "services: {}")]
        self.spec: Spec = compose.read(self._sources, {}.get).spec

    def call(self, operation: Operation, **arguments: object) -> Any:
        *_, reply = asked(self.cluster, self.hosts["h1"], operation.name, arguments)
        return reply

    def deploy(self, step: str, name: str | None = None, **options: Any) -> None:
        application, options = compose.read(self._sources, {}.get, name=name), {"dry_run": True, **options}
        try:
            with contextlib.ExitStack() as files:
                spec = create_bundle(application, self, options, PayloadSpool(files)).spec
            *_, reply = asked(self.cluster, self.hosts["h1"], "deploy", {"spec": to_json(spec), **options})
        except CommandError as error:
            self.log.refusal(step, f"{error.message}; {error.hint}")
            return
        self.log.plan(step, reply)
        if not options["dry_run"]:
            self.cluster.run(10.0)
            stateful = {service.name for service in spec.services if has_home(service)}
            running = (each for each in self.cluster.running().items() if each[0].partition("/")[0] in stateful)
            self.log.lines.append("  runs " + ", ".join(f"{slot} on {' '.join(hosts)}" for slot, hosts in running))

    def leave_data(self, name: str) -> None:
        host, project = self.hosts[name], self.spec.name
        for mount in (mount for service in self.spec.services for mount in written_data(service)):
            if host_path_of(mount):
                host.files.own[mount.source] = f"tree:{name}"
            else:
                host.projects.volumes.append(OtherVolume(volume_name(project, mount), project, mount.source))

    def compose_up(self, name: str) -> None:
        def mounted(mount: Mount) -> OtherMount:
            return OtherMount(mount.target, volume_name(self.spec.name, mount), host_path_of(mount))

        self.hosts[name].projects.containers = [
            OtherContainer(id, id, self.spec.name, each.name, 1, is_running=True, mounts=mounts)
            for each in self.spec.services
            for id, mounts in [(f"{self.spec.name}-{each.name}-1", tuple(map(mounted, written_data(each))))]
        ]


def sample_decisions(directory: Path, settings: str) -> list[str]:
    with tempfile.TemporaryDirectory() as root:
        sample = Sample(shutil.copytree(directory, Path(root, directory.name)), settings)
        sample.deploy("no data")
        sample.leave_data("h2")
        sample.deploy("data on h2")
        sample.compose_up("h2")
        sample.deploy("Compose on h2")
        sample.deploy("--take-over", take_over=True)
        sample.hosts["h2"].projects.containers = []
        sample.leave_data("h3")
        sample.deploy("data on h2 and h3")
        sample.deploy("--use-data h3", use_data=["h3"])
        sample.hosts["h3"].projects.volumes, sample.hosts["h3"].files.own = [], {}
        sample.deploy("deploy with data on h2", dry_run=False)
        sample.deploy("again")
        sample.deploy("a second name", name="other")
        sample.cluster.answer(sample.hosts["h1"], "remove", {"app": sample.spec.name})
        sample.cluster.run(15.0)
        sample.deploy("renamed after a removal", name="other")
        sample.deploy("deploy after a removal", dry_run=False)
    return [line.replace(root, "") for line in sample.log.lines]


class Logged(Simulated):
    def __init__(self) -> None:
        super().__init__()
        self.log = Log()

    def deploy(self, host: str, file: File, **options: Any) -> Mapping[str, Any]:
        step = " ".join([repr(file), *(f"{name}={value}" for name, value in options.items() if value)])
        try:
            reply = super().deploy(host, file, **options)
        except Refused as error:
            self.log.refusal(step, str(error))
            raise
        self.log.plan(step, reply)
        return reply


def sequence_decisions(seed: int) -> list[str]:
    """Hypothesis would draw other steps after each of its upgrades, and its faults depend on milliseconds."""
    rng, it = random.Random(seed), UserSequence(cluster := Logged())

    def edited(file: File) -> File:
        for edit in rng.choices(EDITS, k=2):
            file = rng.choice([new for new in edit(file) if is_allowed(file, new)] or [file])
        return file

    def removed() -> File:
        it.remove("h1")
        it.settle()
        cluster.log.lines.append("remove")
        return replace(it.file, mode=rng.choice(MODES))

    def return_to_compose() -> None:
        file = removed()
        services = {name: mounts.replace(":ro", "") for name, mounts in file.services.items()}
        it.come_from_compose(rng.choice(HOSTS), replace(file, services=services, exempt=()), rng.random() < 0.5)

    def rename() -> None:
        file = removed()
        it.rename("h1", replace(file, renamed="" if file.renamed else "store"))

    def edit() -> None:
        it.deploy("h1", edited(it.file))

    def redeploy() -> None:
        it.deploy("h1", edited(removed()))

    file = File(MODES[seed % len(MODES)], {QUEUE: ANONYMOUS} if seed % 3 == 2 else {})
    for volume in VOLUMES:
        file = file.with_mount(rng.choice(("web", "db")), volume)
    begin = partial(it.come_from_compose, rng.choice(HOSTS), file, QUEUE in file.services or rng.random() < 0.5)
    for step in (begin, *rng.choices((edit, edit, redeploy, rename, return_to_compose), k=STEPS)):
        step()
        it.settle()
        places = sorted({f"{each.service} on {each.host}" for each in cluster.containers() if each.marks})
        cluster.log.lines.append(f"  runs {', '.join(places) or 'nothing'}")
        if not places:
            break
    return cluster.log.lines


def _cases() -> Iterator[tuple[str, Callable[[], list[str]]]]:
    for directory in SAMPLES:
        yield directory.name, partial(sample_decisions, directory, "")
        yield f"{directory.name} with failover", partial(sample_decisions, directory, FAILOVER)
    for seed in range(SEQUENCES):
        yield f"sequence {seed}", partial(sequence_decisions, seed)


CASES = dict(_cases())
IN_CI = ("postgresql with failover", "sequence 3")


@pytest.mark.long
@pytest.mark.parametrize(
    "case", [pytest.param(each, marks=() if each in IN_CI else pytest.mark.soak) for each in CASES]
)
def test_a_deploy_decides_as_recorded(case: str) -> None:
    recorded = RECORDED.read_text().partition(f"# {case}\n")[2].partition("\n\n")[0]
    assert CASES[case]() == recorded.splitlines()


if __name__ == "__main__":
    RECORDED.write_text("\n\n".join("\n".join([f"# {name}", *run()]) for name, run in CASES.items()) + "\n")
