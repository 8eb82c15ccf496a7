"""Warn or ask before a moved tag gives a service with data another image, and read ``--keep-image``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from gary.cli.client import Answer
from gary.cli.exit_codes import BadInput
from gary.cli.terminal import ask_yes_or_no, is_interactive, print_stderr
from gary.compose import Application
from gary.core.client.local_artifacts import LocalArtifacts, RunningImage, TagsMoved
from gary.identity import normalized_name
from gary.shell_commands import shell_command
from gary.spec import Spec


def images_to_keep(spec: Spec, services: Iterable[str]) -> dict[str, RunningImage | None]:
    """Return the ``kept`` images for the arguments of ``--keep-image``. Raises ``BadInput``."""
    names = list(map(normalized_name, services))
    for name in names:
        if spec.service(name) is None:
            known = ", ".join(service.name for service in spec.services)
            raise BadInput(f"cannot keep the image of {name!r}: no such service", hint=f"available services: {known}")
    return dict.fromkeys(names)


def deploy_checking_tags(
    deploy: Callable[[LocalArtifacts], Answer],
    application: Application,
    artifacts: LocalArtifacts,
    *,
    dry_run: bool,
    yes: bool,
) -> Answer:
    """Call ``deploy``, and return its answer with a warning for each moved tag that the user was not asked about.

    To ask, the deploy ends before it has changed anything, and is repeated with the user's choice.
    """
    built = {build.image for build in application.builds}
    watched = frozenset(service.name for service in application.spec.services if service.image not in built)
    asks = is_interactive() and not (dry_run or yes)
    artifacts = replace(artifacts, unconfirmed=watched if asks else frozenset())
    while True:
        try:
            answer = deploy(artifacts)
            break
        except TagsMoved as error:
            artifacts = _ask(error.moved, artifacts)
    if "moved_tags" not in answer:
        return answer
    moved = [row for row in answer["moved_tags"] if row["service"] in watched]
    first = "" if dry_run else f"run '{shell_command('gary rollback {}', application.spec.name)}', and then "
    warnings = [] if asks else [_warning(rows, first) for rows in _by_image(moved)]
    return {**answer, "moved_tags": moved, "warnings": [*warnings, *answer.get("warnings", ())]}


def _ask(moved: Sequence[Answer], artifacts: LocalArtifacts) -> LocalArtifacts:
    kept = dict(artifacts.kept)
    for rows in _by_image(moved):
        print_stderr(f"warning: {_warning(rows)}")
        services = ", ".join(_services(rows))
        if not ask_yes_or_no(f"Use the new image for {services}? 'No' keeps the old one and deploys the rest."):
            kept |= dict.fromkeys(_services(rows))
    return replace(artifacts, kept=kept, unconfirmed=artifacts.unconfirmed.difference(_services(moved)))


def _by_image(moved: Sequence[Answer]) -> list[list[Answer]]:
    """Services with the same image get one question, because they often share their data."""
    return [[row for row in moved if row["image"] == image] for image in sorted({row["image"] for row in moved})]


def _services(rows: Sequence[Answer]) -> list[str]:
    return [row["service"] for row in rows]


def _warning(rows: Sequence[Answer], first_step: str = "") -> str:
    image, services = rows[0]["image"], _services(rows)
    flags = " ".join(shell_command("--keep-image {}", service) for service in services)
    lasting = " or with 'pull_policy: missing' in the file" if all(row["pull_policy_keeps"] for row in rows) else ""
    return (
        f"the tag {image} has moved to another image ({rows[0]['to']}), which may be unable to open the data of "
        f"{', '.join(services)}; to stay on the old image, {first_step}deploy with '{flags}'{lasting}"
    )
