"""The steps of ``gary deploy --take-over`` on the user's machine: get the plan, show it, and explain a failure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.exit_codes import NotConverged
from gary.cli.terminal import confirm, print_stderr, progress_message
from gary.core.client.local_artifacts import RunningImage
from gary.core.commands.node_names import counted
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.protocol import operations as ops
from gary.spec import Spec, to_json
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import ComposeContainer, TakeOverFields

_REFUSALS = (ErrorCode.BAD_REQUEST, ErrorCode.REFUSED, ErrorCode.CONFLICT, ErrorCode.NAME_TAKEN)
"""A deploy that ends with one of these has changed nothing."""


@dataclass(frozen=True, slots=True)
class TakeOver:
    """A planned take-over of ``spec``. ``plan`` is the field ``take_over`` of the agent's response to ``request``."""

    agent: Client
    spec: Spec
    request: Mapping[str, object]
    plan: TakeOverFields

    @property
    def images(self) -> dict[str, RunningImage]:
        """The image of each service's first container."""
        replaced = sorted(self._replaced(), key=lambda each: each["slot"] or "", reverse=True)
        return {each["service"]: RunningImage(self.plan["node"], each["image_id"]) for each in replaced}

    def show(self, *, asks: bool) -> None:
        """Print the plan. Raises ``CommandError`` if it ``asks`` and the user declines."""
        running = _running(self.plan)
        order = ", in that order" if len(running) > 1 else ""
        stop = f"Stop {', '.join(running)}{order}." if running else "Compose's containers are already stopped."
        they_are, them = ("It is", "it") if len(running) == 1 else ("They are", "them")
        lines = [
            f"Take over {self.spec.name} from Docker Compose on {self.plan['node_name']}:",
            "  1. Prepare the networks and containers, with the images that Compose uses now.",
            f"  2. {stop} {they_are} kept, and a reboot does not start {them}.",
            "  3. Start the services on that host:",
        ]
        for container in reversed(self._replaced()):
            finished = ", which has finished and does not run again" if container["has_finished"] else ""
            lines.append(f"     {container['slot']} replaces {container['name']}{finished}")
            service = self.spec.service(container["service"])
            verb = "gets the data of" if service is not None and service.replicate else "stays on"
            lines += [f"       {each['target']} {verb} {each['source']}" for each in container["data"]]
        if replicated := [service.name for service in self.spec.services if service.replicate]:
            lines.append(f"     The data of {', '.join(replicated)} first moves into replicated storage.")
            lines.append("     The originals are kept as NAME.before-DATE-ID.")
        print_stderr(*lines, *self._left_files())
        if asks:
            confirm("The application is down between steps 2 and 3. Continue?")

    def _left_files(self) -> list[str]:
        lines = [
            f"  {each['name']} has {counted(left['count'], 'file')} in: {', '.join(left['paths'])}"
            for each in self.plan["containers"]
            if (left := each["left_files"])["count"]
        ]
        title = "These files are outside the mounts, so they stay in Compose's containers; 'docker cp' can copy them:"
        return [title, *lines] if lines else []

    @contextlib.contextmanager
    def explaining_failure(self) -> Iterator[None]:
        """Add to an error or an interruption which of the two runs the application, and how to return to Compose."""
        try:
            yield
        except NotConverged as error:
            error.lines = (*error.lines, *self._advice())
            error.args = ("\n".join(error.lines),)
            raise
        except (GaryError, KeyboardInterrupt) as error:
            if not (isinstance(error, CommandError) and error.code in _REFUSALS):
                print_stderr(f"If the take-over has begun, the host finishes it. {self._way_back()}")
            raise

    def _advice(self) -> list[str]:
        try:
            now = _planned(self.agent, self.spec, self.request)
        except GaryError as error:
            return [f"Cannot tell whether Compose still runs {self.spec.name}: {error}", self._way_back()]
        if now is None or not _running(now) or set(_running(now)) < set(_running(self.plan)):
            return [f"Compose no longer runs {self.spec.name}.", self._way_back()]
        cancel = shell_command("gary remove {}", self.spec.name)
        return [
            f"Compose still runs {self.spec.name}, until the cause is fixed. To cancel the take-over, run: {cancel}"
        ]

    def _way_back(self) -> str:
        verbs = ["remove", *(["export-data"] if any(service.replicate for service in self.spec.services) else [])]
        commands = " and ".join(f"'{shell_command('gary {} {}', verb, self.spec.name)}'" for verb in verbs)
        place = f"in {self.plan['directory'] or 'its directory'} on {self.plan['node_name']}"
        # A stopped container cannot start once its network has been removed.
        recreates = {"--force-recreate": any(each.subnet or each.ipv6_subnet for each in self.spec.networks)}
        up = shell_command("docker compose -p {} up -d {}", self.spec.name, recreates)
        return f"To return to Compose with all data, run {commands}, and then '{up}' {place}."

    def _replaced(self) -> list[ComposeContainer]:
        return [each for each in self.plan["containers"] if each["slot"]]


def plan_take_over(agent: Client, spec: Spec, request: Mapping[str, object], *, asks: bool) -> TakeOver | None:
    """Show what the cluster would take over. Return None if it has done so before. Raises ``CommandError``."""
    with progress_message(f"looking for the containers of {spec.name}"):
        plan = _planned(agent, spec, request)
    if plan is None:
        return None
    (take_over := TakeOver(agent, spec, request, plan)).show(asks=asks)
    return take_over


def _planned(agent: Client, spec: Spec, request: Mapping[str, object]) -> TakeOverFields | None:
    return agent.call(ops.DEPLOY, **{**request, "spec": to_json(spec), "dry_run": True})["take_over"]


def _running(plan: TakeOverFields) -> list[str]:
    return [each["name"] for each in plan["containers"] if each["is_running"]]
