"""Relate a deployed spec to the earlier ones with its name."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from gary import spec as specs
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.spec import Spec, SpecError
from gary.spec.pinning import with_pins_of
from gary.spec.revisions import with_versions_of

VERSION_SIZE_BYTES = 8
DIGESTS = "the image digests"


def with_carried_over(here: CommandedNode, state: State, spec: Spec) -> Spec:
    """Return ``spec`` with the secret versions, image digests, restart labels and original of earlier deploys."""
    if state.spec is not None and not spec.copy_of:
        spec = replace(spec, copy_of=state.spec.copy_of)
    latest_first = [
        state.specs[generation]
        for generation in sorted(state.specs, key=lambda generation: generation.order, reverse=True)
    ]
    earlier = [] if state.spec is None else [state.spec, *latest_first]
    with refusing_bad_specs(DIGESTS):
        spec = with_versions_of(earlier, spec, partial(here.random_hex, VERSION_SIZE_BYTES))
        spec = with_pins_of(earlier, spec)
        specs.encode(spec)
    if state.spec is not None:
        with refusing_bad_specs():
            spec = specs.with_restarts_of(state.spec, spec)
            specs.encode(spec)
    return spec


def check_name_available(old: Spec | None, spec: Spec, command: Command) -> None:
    """Raise ``CommandError`` if the name of ``spec`` is taken by ``old``: a shared network or an unrelated application.

    An application is unrelated if it has no service name in common with ``spec``. ``--replace`` overrides that.
    """
    if old is None:
        return
    if old.is_network or spec.is_network:
        what = "a shared network" if old.is_network else "an application"
        message = f"the name {spec.name!r} is taken by {what}"
        hint = "choose another name; 'gary ps' and 'gary network ls' list the names in use"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)
    shared = {service.name for service in old.services} & {service.name for service in spec.services}
    if not shared and not command.has_flag("replace"):
        running = ", ".join(service.name for service in old.services)
        message = f"the name {spec.name!r} is taken by another application (its services: {running})"
        hint = "choose another name with --name; or add --replace, which stops and removes those services"
        raise CommandError(ErrorCode.NAME_TAKEN, message, hint)


@contextlib.contextmanager
def refusing_bad_specs(added: str = "the restart label") -> Iterator[None]:
    """Turn a ``SpecError`` into a ``CommandError``, for a spec that exceeds a size limit once ``added`` is added."""
    try:
        yield
    except SpecError as error:
        message = f"the spec is invalid after adding {added}: {error}"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "nothing was changed") from error
