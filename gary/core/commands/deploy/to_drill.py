"""Deploys a spec to the instance of a drill, which stays isolated."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deploy.earlier_specs import with_carried_over
from gary.core.commands.deploy.generations import update
from gary.core.commands.deploy.given_spec import check_values_included, permitted
from gary.core.commands.deploy.mount_planning import plan_mounts
from gary.core.commands.deployment_lookup import still_to_deploy
from gary.core.commands.drill_guard import isolated_change
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.volumes.mounts.initial_contents import MountPlan
from gary.core.commands.volumes.mounts.path_search import PathSearchResult
from gary.core.deployments.deployment import Deployment
from gary.model.identity import Slot
from gary.spec import Spec

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


async def deploy_to_drill(
    here: CommandedNode, command: Command, deployment: Deployment, given: Spec, hostnames: Mapping[Slot, str]
) -> DeployReply:
    """No host is searched for data, because a drill uses only its own."""
    check_values_included(given)
    isolated, seeding = isolated_change(deployment.state, command, given), MountPlan()
    spec = await permitted(here, command, deployment, replace(given, networks=()))
    still_to_deploy(here, spec.name, deployment)
    spec = await plan_mounts(here, spec, deployment, command, seeding, None, found=PathSearchResult())
    seeding.notes = [f"{spec.name} is a drill, and stays isolated", *isolated.notes]
    seeding.warnings = [f"{each.service} is left out: {each.reason}" for each in isolated.left_out]
    whole = with_carried_over(here, deployment.state, spec)
    return {**await update(here, deployment, whole, command, seeding, hostnames), "is_drill": True}
