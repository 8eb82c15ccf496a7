"""Finds out whether a new application has containers under Docker Compose, if only its images could show its data.

The file does not show an image's volumes, and a registry does not report them. So the hosts are searched while the tags
are resolved. The deploy repeats that search and judges its result, but only if this one has found a container.
"""

from __future__ import annotations

from gary.core.commands.images.lookup import LookupContext
from gary.core.commands.volumes.mounts.carry_over import services_with_new_data
from gary.core.deployments.documents.state import State
from gary.core.images.io_requests import InspectImage
from gary.spec import Pin, RuntimeName, Spec


async def is_under_compose(context: LookupContext, spec: Spec) -> bool:
    """Asks no other host if the deploy searches anyway, or if this host has all images and they declare no volume."""
    if services_with_new_data(State(), spec):
        return False
    here = context.here
    services = [each for each in spec.services if each.image and each.runtime is not RuntimeName.PROCESS]
    images = sorted({service.image for service in services})
    local = await here.tasks.all_of({image: context.ask(here.node, InspectImage(image)) for image in images})
    if all(isinstance(pin, Pin) and pin.volumes == () for pin in local.values()):
        return False
    from gary.core.commands.volumes.mounts.project_search import search_project

    search, names = await search_project(here, context.deployment, spec), [service.name for service in services]
    return any(container.is_of(spec.name, names) for _, container in search.containers())
