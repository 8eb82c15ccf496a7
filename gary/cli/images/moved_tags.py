"""Ask or refuse before a moved tag gives a service with data another image, and read ``--keep-image``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.cli.exit_codes import BadInput
from gary.cli.terminal import ask_yes_or_no, is_interactive, print_stderr
from gary.compose import Application
from gary.core.client.local_artifacts import LocalArtifacts, RunningImage, TagsMoved
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import normalized_name
from gary.spec import PullPolicy, Spec
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.images import MovedTag


def images_to_keep(spec: Spec, services: Iterable[str]) -> dict[str, RunningImage | None]:
    """Return the ``kept`` images for the arguments of ``--keep-image``. Raises ``BadInput``."""
    names = list(map(normalized_name, services))
    for name in names:
        if spec.service(name) is None:
            known = ", ".join(service.name for service in spec.services)
            raise BadInput(f"cannot keep the image of {name!r}: no such service", hint=f"available services: {known}")
    return dict.fromkeys(names)


def deploy_checking_tags(
    deploy: Callable[[LocalArtifacts], DeployReply],
    application: Application,
    artifacts: LocalArtifacts,
    *,
    dry_run: bool,
    yes: bool,
) -> DeployReply:
    """Call ``deploy`` once the user has chosen the image for each moved tag. Raises ``CommandError`` if nobody can.

    ``--yes`` and ``pull_policy: always`` choose the new image. To ask, the deploy ends before it has changed anything,
    and is repeated with the user's choice. A dry run lists the tags that need a choice.
    """
    built = {build.image for build in application.builds}
    pulled = {service.name: service for service in application.spec.services if service.image not in built}
    undecided = frozenset(name for name in pulled if not yes and pulled[name].pull_policy is not PullPolicy.ALWAYS)
    artifacts = replace(artifacts, unconfirmed=frozenset() if dry_run else undecided)
    while True:
        try:
            answer = deploy(artifacts)
            break
        except TagsMoved as error:
            if not is_interactive():
                message = f"cannot deploy {application.spec.name}: {_cause(error.moved)}; nothing was deployed"
                raise CommandError(ErrorCode.REFUSED, message, _choices(error.moved)) from error
            artifacts = _ask(error.moved, artifacts)
    if "moved_tags" not in answer:
        return answer
    answer = {**answer, "moved_tags": [row for row in answer["moved_tags"] if row["service"] in pulled]}
    if dry_run and (moved := [row for row in answer["moved_tags"] if row["service"] in undecided]):
        warning = f"the deploy will ask, or refuse without a terminal: {_cause(moved)}; {_choices(moved)}"
        return {**answer, "warnings": [warning, *answer["warnings"]]}
    return answer


def _ask(moved: Sequence[MovedTag], artifacts: LocalArtifacts) -> LocalArtifacts:
    kept = dict(artifacts.kept)
    for rows in _by_image(moved):
        print_stderr(f"{_cause(rows)}; {_choices(rows)}")
        services = ", ".join(_services(rows))
        if not ask_yes_or_no(f"Use the new image for {services}? 'No' keeps the old one and deploys the rest."):
            kept |= dict.fromkeys(_services(rows))
    return replace(artifacts, kept=kept, unconfirmed=artifacts.unconfirmed.difference(_services(moved)))


def _by_image(moved: Sequence[MovedTag]) -> list[list[MovedTag]]:
    """Services with the same image get one question, because they often share their data."""
    return [[row for row in moved if row["image"] == image] for image in sorted({row["image"] for row in moved})]


def _services(rows: Sequence[MovedTag]) -> list[str]:
    return [row["service"] for row in rows]


def _cause(moved: Sequence[MovedTag]) -> str:
    return "; ".join(
        f"the tag {rows[0]['image']} has moved to another image ({rows[0]['to']}), which may be unable to open the "
        f"data of {', '.join(_services(rows))}"
        for rows in _by_image(moved)
    )


def _choices(moved: Sequence[MovedTag]) -> str:
    flags = " ".join(shell_command("--keep-image {}", service) for service in _services(moved))
    settings = dict.fromkeys(map(_keeping_setting, moved))
    return (
        f"to keep the old image, set {' and '.join(settings)} in the file, or add '{flags}' for this deploy; "
        "to take each new image, set 'pull_policy: always', or add '--yes' for this deploy"
    )


def _keeping_setting(row: MovedTag) -> str:
    """``pull_policy: missing`` does not keep the old image once this machine has pulled the new one."""
    if row["pull_policy_keeps"]:
        return "'pull_policy: missing'"
    if digest := row.get("from_digest"):
        return f"'image: {row['image']}@{digest}'"
    return f"the old version instead of {row['image']}"
