"""The steps of ``gary deploy``: read the files, send the application with its images and uploads, and report."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.deploy.compose_files import ComposeSelection, read_application
from gary.cli.deploy.deploy_steps import (
    INTERRUPTED_CHANGE,
    explain_ctrl_c,
    print_changes,
    print_host_loss,
    wait_and_report,
    wait_for_replication,
    warn_about_networks,
    warn_before_change,
)
from gary.cli.deploy.docker_ranges import check_docker_ranges
from gary.cli.deploy.release_origin import checkout
from gary.cli.deploy.selected_services import select
from gary.cli.deploy.unsaved_data import with_unsaved_data_warnings
from gary.cli.images.drill_builds import with_own_tags
from gary.cli.images.local_artifacts import prepare_artifacts
from gary.cli.images.moved_tags import deploy_checking_tags, images_to_keep
from gary.cli.terminal import print_stdout, progress_message
from gary.cli.uploads.deploy_bundle import DeployBundle, create_bundle
from gary.cli.uploads.left_edits import EditCheck
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.spec import to_json
from gary.spec.domains import declared_domains
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from socket import socket

    from gary.cli.deploy.take_over import TakeOver
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.protocol.replies.deploy import DeployReply


@dataclass(frozen=True, slots=True)
class DeployOptions:
    """The command's options. ``request``: those that the agent gets. ``retry_advice``: if no release has worked yet.

    ``author``: the user and the message, for the history.
    """

    files: ComposeSelection
    request: Mapping[str, object]
    author: Mapping[str, object]
    retry_advice: str
    with_deps: bool
    build: bool | None
    keep_images: Sequence[str]
    must_fit: bool
    yes: bool
    detach: bool
    timeout_s: float
    as_json: bool
    is_verbose: bool

    @property
    def is_dry_run(self) -> bool:
        return self.request["dry_run"] is True


class DeployRun:
    """One deploy. Creating it reads the files. All steps raise ``GaryError``."""

    def __init__(self, agent: Client, options: DeployOptions) -> None:
        self._agent = agent
        self._options = options
        found = read_application(options.files, agent)
        found, self._selected = select(found, options.files.services, agent, with_deps=options.with_deps)
        check_docker_ranges(found, self._selected, agent)
        self._application = found if options.build is False else with_own_tags(found, agent)
        self._name = found.spec.name
        self._request = {**options.request, **({"services": self._selected} if self._selected else {})}
        directory = None if options.is_dry_run else options.files.directory
        self._origin = {**options.author, **(checkout(directory) if directory else {})}  # Before a long build.
        self._warned: list[str] = []

    def run(self, connection: socket | None) -> None:
        """``connection``: to the local engine, if it has one."""
        options, found = self._options, self._application
        kept = images_to_keep(found.spec, options.keep_images)
        with ExitStack() as taking_over:
            with ExitStack() as temporary_files:
                spool = PayloadSpool(temporary_files)
                bundle = create_bundle(found, self._agent, self._request, spool)
                edits = EditCheck(self._agent, bundle)
                left_edits, take_over = edits.check_planned(), self._plan_take_over(bundle)
                artifacts = prepare_artifacts(
                    found,
                    self._agent,
                    spool,
                    bundle.blobs,
                    build=options.build,
                    dry_run=options.is_dry_run,
                    kept=kept | (take_over.images if take_over else {}),
                    connection=connection,
                    is_verbose=options.is_verbose,
                )
                if take_over is not None and not options.is_dry_run:
                    taking_over.enter_context(take_over.explaining_failure())
                answer = self._send(bundle, artifacts)
            answer = self._print_changes({**answer, "left_edits": left_edits} if left_edits else answer, bundle)
            self._wait(answer, edits)
        self._print_outlook(answer)

    def _plan_take_over(self, bundle: DeployBundle) -> TakeOver | None:
        if not self._request["take_over"]:
            return None
        from gary.cli.deploy.take_over import plan_take_over

        asks = not (self._options.is_dry_run or self._options.yes)
        return plan_take_over(self._agent, bundle.spec, self._request, asks=asks)

    def _send(self, bundle: DeployBundle, artifacts: LocalArtifacts) -> DeployReply:
        options = self._options
        outcome = "interrupted; the dry run changed nothing" if options.is_dry_run else INTERRUPTED_CHANGE
        request = {"spec": to_json(bundle.spec), **self._request, **self._origin, "must_fit": options.must_fit}

        def send(chosen: LocalArtifacts) -> DeployReply:
            chosen = replace(chosen, preview=lambda plan: self._warned.extend(warn_before_change(plan)))
            with progress_message(f"deploying {self._name}"), explain_ctrl_c(outcome, self._name):
                return bundle.with_notes(self._agent.deploy(request, chosen))

        return deploy_checking_tags(send, self._application, artifacts, dry_run=options.is_dry_run, yes=options.yes)

    def _print_changes(self, answer: DeployReply, bundle: DeployBundle) -> DeployReply:
        """Return ``answer`` with what only the client knows."""
        options = self._options
        answer = with_unsaved_data_warnings(answer, self._application)
        answer = {**answer, "services": self._selected} if self._selected else answer
        shows_all = options.is_verbose or options.is_dry_run or options.as_json
        print_changes(
            answer if shows_all else bundle.without_known_notes(answer),
            options.as_json,
            dry_run=options.is_dry_run,
            warned=[*self._warned, *(f"warning: {each}" for each in answer.get("known_warnings", ()) if not shows_all)],
            with_members=options.is_verbose or options.detach,
        )
        return answer

    def _wait(self, answer: DeployReply, edits: EditCheck) -> None:
        options = self._options
        if options.is_dry_run or options.detach:
            if not options.is_dry_run:
                wait_for_replication(self._agent, answer, options.timeout_s)
            warn_about_networks(answer)
            return
        roll_back = f"To roll back, run: {shell_command('gary rollback {}', self._name)}"
        advice = roll_back if answer.get("can_roll_back") else options.retry_advice
        wait_and_report(self._agent, answer, options.timeout_s, options.as_json, advice, is_verbose=options.is_verbose)
        edits.check_arrived(answer)

    def _print_outlook(self, answer: DeployReply) -> None:
        """Print the application's domains, and what the loss of a host would do."""
        options = self._options
        if options.as_json:
            return
        for service in () if options.is_dry_run or answer.get("is_drill") else self._application.spec.services:
            print_stdout(*(f"  {service.name} at https://{domain}" for domain in declared_domains(service)))
        agent = None if options.is_dry_run or options.detach else self._agent
        print_host_loss(answer, agent, is_verbose=options.is_verbose or options.is_dry_run)
