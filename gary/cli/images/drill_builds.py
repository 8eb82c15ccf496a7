"""Keep a build for a drill's instance from moving the tags that the original's next deploy would use."""

from __future__ import annotations

from dataclasses import replace

from gary.cli.connection.client import Client
from gary.compose import Application
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import PullPolicy
from gary.spec.drills import SUFFIX


def with_own_tags(application: Application, agent: Client) -> Application:
    """Return ``application`` with other names for the images that it builds, if it is deployed to a drill."""
    spec = application.spec
    if not (application.builds and _is_drill(agent, spec.name)):
        return application
    names = {each.image: f"{spec.name}-{each.service}" for each in application.builds if each.is_named}
    builds = tuple(
        replace(
            each,
            image=names.get(each.image, each.image),
            is_named=False,
            options=tuple(option for option in each.options if option.flag != "--tag"),
        )
        for each in application.builds
    )
    services = tuple(
        replace(each, image=names[each.image], pull_policy=PullPolicy.UNSAID) if each.image in names else each
        for each in spec.services
    )
    return replace(application, builds=builds, spec=replace(spec, services=services))


def _is_drill(agent: Client, name: str) -> bool:
    try:
        return name.endswith(SUFFIX) and bool(agent.call(ops.STATUS, app=name).get("drill_of"))
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        return False
