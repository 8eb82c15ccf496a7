"""The first step of a take-over: find Compose's containers, and the files that they have outside their mounts.

Only the containers tell which directories and volumes the deploy must then survey the hosts for.

The new containers start from the image. So the take-over is refused for a database that would start empty, and its plan
lists all other files. Compose's containers are kept, so none of them is deleted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.deploy.gathering import known_hosts
from gary.core.commands.deploy.plan import DeployPlan
from gary.core.commands.deploy.take_over_plan import TakeOverPlan
from gary.core.commands.deploy.take_over_planner import plan_take_over, refuse
from gary.core.commands.deployment_lookup import state_to_deploy
from gary.core.commands.networks.name_check import check_take_over
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.project_search import search_project
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.layer_data import describe, lasting, setting_for_cache, unsaved_redis
from gary.core.host.host_policy import Access
from gary.core.io.project_requests import FindLayerFiles
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.reading import read
from gary.runtime.base import Database
from gary.runtime.other_containers import LayerFiles, OtherContainer
from gary.spec import Service, Spec, SpecError
from gary.spec.readers import map_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import LayerFilesReply

ANSWER_WAIT_S: Final = 25.0
"""The engine compares each container with its whole image. A client waits 30 s for a signed command."""


async def with_take_over(
    here: CommandedNode, command: Command, plan: DeployPlan, granted: Deployment | None
) -> DeployPlan:
    """Return ``plan`` with what it takes over. Raises ``CommandError``."""
    id = here.enrolment.id_of(plan.spec.name)
    search = await search_project(here, id, plan.spec)
    state = state_to_deploy(here, plan.spec.name, granted)
    plan = plan_take_over(state, plan, search, known_hosts(here, command, id, state))
    if plan.take_over is None or state.spec is not None:
        return plan
    await check_take_over(here, command, plan.spec, plan.take_over.node)
    return replace(plan, take_over=await _with_left_files(here, plan.spec, plan.take_over))


async def _with_left_files(here: CommandedNode, spec: Spec, plan: TakeOverPlan) -> TakeOverPlan:
    """Return ``plan`` with the files that it leaves. Raises ``CommandError`` if a database would lose its data."""
    found = await _ask_host(here, spec, plan)
    for container in (each for each in plan.containers if each.number):
        service = spec.service(container.service)
        assert service is not None
        targets = [mount.target for mount in container.mounts if mount.is_writable]
        unsaved = unsaved_redis(service, container.repository, targets) if container.is_running else ()
        for database in lasting(service, found.get(container.id, LayerFiles()).databases or unsaved):
            cause = describe(container.name, database)
            refuse(spec, f"{cause}, so {service.name} would start empty", _advice(container, service, database))
    return replace(plan, left_files=found)


async def answer(here: CommandedNode, command: Command) -> LayerFilesReply:
    """Like a survey, this is open to any node that knows the project's name."""
    if here.advertising.room().policy.forbids(Access.FOREIGN_RESOURCES):
        raise CommandError(ErrorCode.REFUSED, f"the node declines {Access.FOREIGN_RESOURCES}")
    found = await here.tasks.io(FindLayerFiles(str(command["project"])))
    return {"containers": {id: asdict(files) for id, files in found.items() if files.count or files.databases}}


async def _ask_host(here: CommandedNode, spec: Spec, plan: TakeOverPlan) -> Mapping[str, LayerFiles]:
    try:
        reply = await here.tasks.call(plan.node, ops.LAYER_FILES, {"project": spec.name}, ANSWER_WAIT_S)
        return {
            id: read(LayerFiles, files, id, bounded=True)
            for id, files in map_of(reply.get("containers"), "containers").items()
        }
    except (CommandError, SpecError) as error:
        cause = f"{plan.host} cannot list the files outside the containers' mounts ({error})"
        refuse(spec, cause, "check that 'docker diff' works for them on that host, and try again")


def _advice(container: OtherContainer, service: Service, database: Database) -> str:
    copy = f"./{service.name}-data"
    stop = shell_command("docker stop {}", container.name)
    save = shell_command("sudo docker cp --archive {} {}", f"{container.name}:{database.directory}", copy)
    setting = setting_for_cache(service, database)
    keep = (
        f"run '{stop}' and '{save}' in the project's directory on its host, add '{copy}:{database.directory}' to the "
        f"volumes of {service.name}, and run 'docker compose up -d'"
    )
    if database.directory == "/":
        keep = f"run '{stop}', copy its files with 'docker cp' to a mounted directory, and let it use that"
    return f"to keep the data, {keep}; if it is only a cache, add '{setting}' to {service.name}"
