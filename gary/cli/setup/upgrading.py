"""The two ways of ``gary setup --upgrade``: node by node within one data format, and all together to a new one.

Only a host's own ``gary`` command talks to its agent, because the agent may be of any earlier release.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from typing import Final

from gary import __version__
from gary.cli.setup.health import Problems, halt, lasting_problems, problems_of
from gary.cli.setup.host_package import provide_package
from gary.cli.setup.plan import Wishes, has_begun
from gary.cli.setup.progress import Steps
from gary.cli.setup.session import Host, on_each
from gary.model.errors import CommandError
from gary.model.versions import UPGRADE_GUIDE

COPY_S: Final = 8
"""How long the homes may copy. Each host then restarts its agent by itself, even if this command was interrupted.

The new agents must be up before the old ones replace a home, which takes at least 17 s.
"""
LAST_COPIES_S: Final = 1.5
"""How long the other homes may copy once the first has exited. Its leases leave 12 s until all agents must be back."""


class Upgrade:
    """``hosts`` are all that the command uses. ``start`` starts a host's agent, waits for it, and inspects the host."""

    def __init__(self, hosts: Sequence[Host], wishes: Wishes, steps: Steps, start: Callable[[Host], None]) -> None:
        self._hosts = hosts
        self._wishes = wishes
        self._steps = steps
        self._start = start

    def node_by_node(self, hosts: Sequence[Host]) -> None:
        """Upgrade ``hosts``, which have the package. Raises at the first problem."""
        accepted = self._check_health(self._hosts)
        for index, host in enumerate(hosts, 1):
            with self._steps.step(host.name, f"upgrading to {__version__}"):
                host.shell.run("install_the_package")
            self._start(host)
            if problems := self._problems_after([host], self._hosts, accepted):
                raise halt(f"stopped the upgrade after {host.name}, host {index} of {len(hosts)}", problems)

    def together(self, hosts: Sequence[Host]) -> None:
        """Upgrade ``hosts``, and restart their agents at once. Those that have this version installed keep it."""
        running = [host for host in self._hosts if host.facts.agent]
        # The checks have passed before the first host changed, and its new command may not understand its old agent.
        is_continued = has_begun([host.facts for host in self._hosts])
        accepted = {} if is_continued or not running else self._check_health(running)
        on_each(hosts, self._try_migration)
        on_each([host for host in hosts if not host.facts.has_new_package], self._install)
        with self._steps.step("all hosts", "copying replicated data, and restarting the agents"):
            _restart_together(hosts)
        on_each(hosts, self._start)
        if is_continued and self._wishes.accepts_problems:
            return
        if problems := self._problems_after(hosts, [host for host in self._hosts if host.facts.agent], accepted):
            fix = f"Correct that and run the command again. For the way back, {UPGRADE_GUIDE}."
            raise halt("the agents are upgraded, but the cluster has problems", problems, fix)

    def _try_migration(self, host: Host) -> None:
        if not host.facts.has_new_package:
            provide_package(host, self._wishes.package, self._steps)
        try:
            with self._steps.step(host.name, "trying the migration on a copy"):
                host.shell.run("migrate_a_copy_of_the_state", "installed" if host.facts.has_new_package else "uploaded")
        except CommandError as error:
            hint = "nothing was changed; correct that, and run the command again"
            raise CommandError(error.code, error.message, hint) from error

    def _install(self, host: Host) -> None:
        with self._steps.step(host.name, f"installing Gary {__version__}"):
            host.shell.run("keep_the_old_files")
            host.shell.run("install_the_package")

    def _check_health(self, hosts: Sequence[Host]) -> Problems:
        """Raise unless the cluster is healthy. Return the problems that ``--force`` accepts."""
        with self._steps.step("all hosts", "checking that the cluster is healthy"):
            accepted = problems_of(hosts) if self._wishes.accepts_problems else {}
            if problems := lasting_problems(hosts, accepted, self._wishes.timeout_s):
                raise halt("cannot start the upgrade: the cluster has problems", problems)
        return accepted

    def _problems_after(self, upgraded: Sequence[Host], asked: Sequence[Host], accepted: Problems) -> list[str]:
        with self._steps.step("all hosts", "waiting for a healthy cluster"):
            problems = lasting_problems(asked, accepted, self._wishes.timeout_s)
        behind = (host for host in upgraded if host.facts.version != __version__)
        return [*problems, *(f"the agent of {host.name} has the version {host.facts.version}" for host in behind)]


def _restart_together(hosts: Sequence[Host]) -> None:
    """Restart the agents without a handover. A home copies its last writes as it exits, so the holders go last."""
    try:
        on_each(hosts, lambda host: host.shell.run("schedule_the_restart", COPY_S))
    except Exception:
        on_each(hosts, lambda host: host.shell.run("cancel_the_restart"))
        raise
    homes = [host for host in hosts if host.facts.agent and host.facts.agent.replicated]
    pool = ThreadPoolExecutor(len(hosts))
    exits = [pool.submit(host.shell.run, "restart_the_agent") for host in homes]
    pool.shutdown(wait=False)
    wait(exits, COPY_S, FIRST_COMPLETED)
    wait(exits, LAST_COPIES_S)
    on_each(hosts, lambda host: host.shell.run("finish_the_restart"))
    for each in exits:
        each.result()
