"""Open a replica's files in a snapshot or a backup, for ``gary cp``."""

from __future__ import annotations

import queue
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from gary.cli.backups.backup_output import age
from gary.cli.connection.client import Client
from gary.cli.containers.container_streams import for_replica
from gary.cli.terminal import print_stderr, progress_message
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.protocol import operations as ops
from gary.transfer.containers.client import Target
from gary.transfer.containers.files import ContainerFiles
from gary.transfer.errors import TransferFailed

if TYPE_CHECKING:
    from gary.protocol.replies.containers import SavedFilesItem

CAUSE_WAIT_S = 1.5
"""How long a broken stream waits for the agent to say why."""


@contextmanager
def saved_files(agent: Client, replica: str, snapshot: str | None, backup: str | None) -> Iterator[ContainerFiles]:
    """Yield the files, and report their errors as ``CommandError``. The node offers them until this process exits."""
    kind, operation = ("snapshot", ops.SNAPSHOT_FILES) if snapshot else ("backup", ops.BACKUP_FILES)
    id, errors = snapshot or (None if backup == ops.NEWEST_BACKUP else backup), queue.SimpleQueue[GaryError]()

    def follow(items: Iterator[object]) -> None:
        try:
            deque(items, maxlen=0)
        except GaryError as error:
            errors.put(error)

    def request(app: str, slot: str) -> SavedFilesItem:
        for item in (items := agent.stream(operation, app=app, slot=slot, id=id)):
            if "ticket" in item:
                threading.Thread(target=follow, args=(items,), daemon=True).start()
                return item
        raise CommandError(ErrorCode.UNAVAILABLE, "the response was cut off", "try again")

    with progress_message(f"opening the {kind}"):
        offer = for_replica(agent, replica, request)
    name = f"{kind} {offer['id']}"
    if backup == ops.NEWEST_BACKUP:
        print_stderr(f"reading {name}, from {age(offer['age_s'])}")
    try:
        with Target.of(agent.socket_path, offer, offer["ticket"]).connect() as channel:
            hint = f"of {offer['slot']}, it has {', '.join(offer['paths']) or 'no files'}"
            yield ContainerFiles(channel, name, hint)
    except TransferFailed as error:
        with suppress(queue.Empty):
            raise errors.get(timeout=CAUSE_WAIT_S) from error
        raise CommandError(
            ErrorCode.UNAVAILABLE, f"cannot copy from {name} on {offer['node_name']}: {error}"
        ) from error
