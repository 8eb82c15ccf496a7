"""The steps of ``gary run``: have a node create the container, attach to it, start it, and wait for its exit."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from gary.cli.connection.client import Client
from gary.cli.containers.process_streams import Stdio, attach
from gary.cli.exit_codes import BadInput
from gary.cli.terminal import print_stderr, print_stdout, progress_message
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.model.identity import service_of
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command
from gary.transfer.containers.client import Target

if TYPE_CHECKING:
    from gary.cli.deploy.compose_files import ComposeSelection
    from gary.compose import Application
    from gary.protocol.replies.common import Empty, Gap
    from gary.protocol.replies.containers import RunItem

SILENCE_S_MAX = 30.0
"""The container's node repeats its status every two seconds."""
_MAY_HAVE_RUN = "the command may have run in part; 'gary events' shows how it ended"


class _Status:
    """Reads the response to ``run`` in a thread. The node removes the container when this process exits."""

    def __init__(self, items: Iterator[RunItem | Empty | Gap]) -> None:
        self._items: queue.SimpleQueue[RunItem | GaryError] = queue.SimpleQueue()
        self._last: RunItem | None = None
        self._printed: set[str] = set()
        threading.Thread(target=self._read, args=(items,), daemon=True).start()

    def _read(self, items: Iterator[RunItem | Empty | Gap]) -> None:
        last: RunItem | None = None
        try:
            for item in items:
                if "stage" in item and (item != last or self._items.empty()):
                    self._items.put(last := item)
            raise CommandError(ErrorCode.UNAVAILABLE, "the agent ended the response before the container had exited")
        except GaryError as error:
            self._items.put(error)

    def wait(self, is_reached: Callable[[RunItem], bool]) -> RunItem:
        """Return the first status that ``is_reached``, and print what the container waits for meanwhile."""
        while self._last is None or not is_reached(self._last):
            try:
                item = self._items.get(timeout=SILENCE_S_MAX)
            except queue.Empty:
                message = f"the container's node has not responded for {SILENCE_S_MAX:g} s"
                raise CommandError(ErrorCode.TIMEOUT, message, "check 'gary nodes'") from None
            if isinstance(item, GaryError):
                raise item
            # A reason that is repeated has lasted, so it is worth a line.
            if item == self._last and item["reason"] and item["reason"] not in self._printed:
                self._printed.add(item["reason"])
                print_stderr(f"{item['node_name']}: {item['reason']}")
            self._last = item
        return self._last


def run_one_off(agent: Client, arguments: Mapping[str, Any], choice: ComposeSelection, stdio: Stdio) -> int:
    """Run the container, and return its exit code. ``arguments`` are those of the ``run`` operation."""
    status, created = _create_any(agent, arguments, choice)
    start = partial(_start, agent, arguments["app"], status, created)
    exit_code = attach(Target.of(agent.socket_path, created, created["ticket"]), stdio, start)
    try:
        # A container that its node has stopped may exit with 0, although the command was interrupted.
        exited = status.wait(lambda item: item["stage"] == "exited")
    except CommandError as error:
        raise CommandError(ErrorCode.UNAVAILABLE, error.message, _MAY_HAVE_RUN) from error
    if exited["reason"]:
        print_stderr(f"warning: {exited['reason']}")
    return exit_code


def run_detached(agent: Client, arguments: Mapping[str, Any], choice: ComposeSelection) -> None:
    """Start the container, leave it running, and print its name."""
    app, (status, created) = arguments["app"], _create_any(agent, {**arguments, "detach": True}, choice)
    _start(agent, app, status, created)
    name = f"{app}/{service_of(created['slot'])}"
    print_stderr(f"started on {created['node_name']}; to see its output: {shell_command('gary logs {} -f', name)}")
    print_stdout(name)


def _start(agent: Client, app: str, status: _Status, created: RunItem) -> None:
    agent.call(ops.START_RUN, app=app, node=created["node"], id=created["id"])
    status.wait(lambda item: item["stage"] in ("running", "exited"))


def _create_any(agent: Client, arguments: Mapping[str, Any], choice: ComposeSelection) -> tuple[_Status, RunItem]:
    """Create the container from the deployed service, or else from the Compose file."""
    missing: CommandError | None = None
    try:
        if not choice.files:
            return _create(agent, arguments)
    except CommandError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
        missing = error
    agent.call(ops.HISTORY, app=arguments["app"])  # Raises if it is the application that is missing.
    return _create(agent, {**arguments, **_upload_service(agent, choice, missing)})


def _create(agent: Client, arguments: Mapping[str, Any]) -> tuple[_Status, RunItem]:
    status = _Status(agent.stream(ops.RUN, **arguments))
    with progress_message(f"creating a container of {arguments['service']}"):
        created = status.wait(lambda item: "ticket" in item)
    return status, created


def _upload_service(agent: Client, choice: ComposeSelection, missing: CommandError | None) -> Mapping[str, object]:
    """Read the service from the Compose file, build it, and upload what it needs. Return arguments for ``run``."""
    from gary.cli.deploy.compose_files import has_default_file, read_application
    from gary.cli.images.drill_builds import with_own_tags
    from gary.cli.images.local_artifacts import prepare_artifacts
    from gary.cli.uploads.deploy_bundle import create_bundle
    from gary.cli.uploads.payload_spool import PayloadSpool
    from gary.core.images.blobs import blobs_of
    from gary.spec import to_json

    (service,) = choice.services
    if missing is not None and not has_default_file(choice):
        hint = f"{missing.hint}; for a service behind a profile, name its Compose file with --file"
        raise CommandError(missing.code, missing.message, hint)
    found = with_own_tags(read_application(choice, agent), agent)
    if found.spec.service(service) is None:
        raise missing or BadInput(f"the Compose file has no service {service!r}")
    if missing is not None and found.own_name != found.spec.name:
        hint = f"the Compose file here is that of {found.own_name}; to use it anyway, name it with --file"
        raise CommandError(missing.code, missing.message, hint)
    with contextlib.ExitStack() as temporary_files:
        spool = PayloadSpool(temporary_files)
        bundle = create_bundle(found, agent, {"dry_run": False, "replace": True}, spool)
        needed = _only_needed(replace(found, spec=bundle.spec), service)
        blobs = tuple(dict.fromkeys(blob for each in needed.spec.services for blob in blobs_of(each)))
        artifacts = prepare_artifacts(needed, agent, spool, blobs, build=None, dry_run=False)
        with progress_message(f"preparing the image and files of {service}"):
            return agent.prepare_run(service, to_json(needed.spec), artifacts)


def _only_needed(application: Application, name: str) -> Application:
    """Return the application with only the service ``name``, and those without which it cannot be read or built."""
    from gary.spec.stops import with_needed

    spec, bases = application.spec, {build.service: build.bases for build in application.builds}
    needed = with_needed(
        spec, [name], lambda s: (s.namespace_owner, *(to for _, to in s.links), *bases.get(s.name, ()))
    )
    kept = tuple(replace(each, depends_on=(), replaced_with=()) for each in spec.services if each.name in needed)
    builds = tuple(build for build in application.builds if build.service in needed)
    return replace(application, spec=replace(spec, services=kept, backup=None, new_directories=()), builds=builds)
