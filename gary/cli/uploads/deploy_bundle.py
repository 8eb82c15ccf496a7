"""Bundle an application's spec with the secrets, configs and relative bind mounts that ``gary deploy`` uploads."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from gary.cli.connection.client import Client
from gary.cli.exit_codes import BadInput
from gary.cli.output.sizes import format_size
from gary.cli.terminal import progress_message
from gary.cli.uploads.payload_spool import PayloadSpool
from gary.cli.uploads.relative_mounts import OwnCopy, RelativeMounts
from gary.cli.uploads.secret_values import with_values
from gary.cli.uploads.tar_archives import CannotUpload
from gary.cli.uploads.upload_size_limit import LIMIT_VARIABLE, upload_limit_bytes
from gary.compose import Application
from gary.protocol import operations as ops
from gary.spec import Mount, NewDirectory, Payload, Service, Spec, to_json
from gary.spec.caches import as_cache, leaves_anonymous_data
from gary.spec.files import shown_path
from gary.spec.host_data import UNKNOWN, host_sources
from gary.spec.revisions import revised
from gary.transfer.base import Blob

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


@dataclass(frozen=True, slots=True)
class DeployBundle:
    """An application's spec, the large files to upload with it, and notes for the user.

    ``notes`` is keyed by a mount's relative path (``Mount.beside``). General notes have the key "". ``users`` has the
    services that mount each such path. ``copies`` has the writable ones, and ``edited`` those of them whose hosts may
    lack an edit.
    """

    spec: Spec
    blobs: tuple[Blob, ...] = ()
    notes: Mapping[str, list[str]] = field(default_factory=dict)
    users: Mapping[str, Collection[str]] = field(default_factory=dict)
    copies: Mapping[str, OwnCopy] = field(default_factory=dict)
    edited: Collection[str] = ()

    def with_notes(self, answer: DeployReply) -> DeployReply:
        """Return the agent's response to a deploy with this bundle's notes added.

        Notes are omitted for paths that the cluster mounts from the hosts instead of from an upload.
        """
        answer = {**answer, "has_large_files": True} if self.blobs else answer
        paths = sorted(self.notes.keys() - set(answer.get("host_paths", ())))
        notes = [note for path in paths for note in self._notes_about(path)]
        return {**answer, "notes": [*notes, *answer["notes"]]}

    def without_known_notes(self, answer: DeployReply) -> DeployReply:
        """Leave out the notes about the paths that only services with unchanged mounts use."""
        known = {
            note
            for path, names in self.users.items()
            if set(names).isdisjoint(answer["with_new_mounts"])
            for note in self._notes_about(path)
        }
        return {**answer, "notes": [note for note in answer["notes"] if note not in known]}

    def _notes_about(self, path: str) -> list[str]:
        return [f"{shown_path(path)} {note}" if path else note for note in self.notes.get(path, ())]


def create_bundle(
    application: Application, agent: Client, arguments: Mapping[str, object], artifacts: PayloadSpool
) -> DeployBundle:
    """Read the application's secrets and configs, pack its relative bind mounts, and return the bundle to deploy.

    ``arguments`` are the deploy request's other fields, for dry runs. Raises ``BadInput`` and the errors of ``Client``.
    """
    spec = _with_caches(with_values(application, artifacts), application.with_partition)
    notes = {"": sorted(set(_secret_notes(spec))) if arguments["dry_run"] else []}

    def asking(draft: Spec) -> Spec:
        paths = set(application.creatable_paths) & {path for each in draft.services for path in host_sources(each)}
        return replace(draft, new_directories=tuple(map(NewDirectory, sorted(paths))))

    if not _relative_mounts(spec):
        return DeployBundle(*artifacts.embed_small_files(asking(spec)), notes)

    def planned(draft: Spec) -> DeployReply:
        return agent.call(ops.DEPLOY, **{**arguments, "spec": to_json(asking(draft)), "dry_run": True})

    relative_mounts = RelativeMounts(spec, artifacts, upload_limit_bytes())
    users: dict[str, list[str]] = {}
    for service in spec.services:
        for path in dict.fromkeys(mount.beside for mount in service.mounts if mount.beside):
            users.setdefault(path, []).append(service.name)
    with progress_message("scanning relative bind mounts"):
        spec, edited = _pack_mounts(spec, relative_mounts, planned)
    notes |= relative_mounts.notes
    if arguments["dry_run"]:
        notes |= {path: [plan, *notes.get(path, ())] for path, plan in relative_mounts.plans.items()}
    return DeployBundle(*artifacts.embed_small_files(asking(spec)), notes, users, relative_mounts.copies, edited)


def _with_caches(spec: Spec, with_partition: frozenset[str]) -> Spec:
    """Mark the services whose anonymous volumes are only a cache."""
    names = {service.name for service in spec.services if leaves_anonymous_data(service)} & with_partition
    return replace(spec, services=tuple(as_cache(each) if each.name in names else each for each in spec.services))


def _pack_mounts(spec: Spec, mounts: RelativeMounts, planned: Callable[[Spec], DeployReply]) -> tuple[Spec, list[str]]:
    """Return ``spec`` with archives of the relative bind mounts that must be uploaded, and the edited paths.

    ``planned`` runs a dry run, which reports the paths that the cluster does not need. Those paths cause no error, and
    writable ones are not packed. Raises ``BadInput`` if a required path cannot be uploaded.
    """
    spec = revised(spec, mounts.scan)
    writable = {mount.beside for mount in _relative_mounts(spec) if mount.imprint not in ("", UNKNOWN)}
    if not (writable or mounts.obstacles or mounts.missing):
        return spec, []
    answer = planned(revised(spec, lambda service: _as_if_packed(service, mounts.obstacles)))
    at_hosts = set(answer.get("host_paths", ()))
    wanted = writable - at_hosts - set(answer.get("seeds_needless", ()))
    updated = set(answer.get("updated_mounts", ()))
    if wanted - updated:  # On the hosts, the service has not written to the others.
        from gary.cli.uploads.local_writers import check_not_written

        check_not_written(spec, wanted - updated)
    spec = revised(spec, lambda service: mounts.with_initial_contents(service, wanted, updated))
    spec = revised(spec, lambda service: mounts.with_empty_directories(service, answer.get("absent_paths", ())))
    if paths := sorted(mounts.obstacles.keys() - at_hosts):
        problems = tuple(_upload_error(path, mounts.obstacles[path]) for path in paths)
        hint = "or copy the files to the hosts and mount them by absolute path"
        raise BadInput(f"cannot upload {', '.join(map(shown_path, paths))}; nothing was deployed", problems, hint)
    return spec, sorted(updated.union(answer.get("kept_mounts", ())))


def _as_if_packed(service: Service, obstacles: Mapping[str, CannotUpload]) -> Service:
    mounts = (
        replace(mount, payload=Payload.of(b"")) if mount.beside in obstacles else mount for mount in service.mounts
    )
    return replace(service, mounts=tuple(mounts))


def _upload_error(path: str, obstacle: CannotUpload) -> str:
    if obstacle.is_too_large:
        limit = format_size(upload_limit_bytes())
        return (
            f"{shown_path(path)} is larger than the upload limit of {limit}. Mount a smaller directory, or raise the "
            f"limit, as in {LIMIT_VARIABLE}=20g"
        )
    return f"{shown_path(path)} {obstacle}. Deploy as a user who can read it, while nothing is writing to it"


def _relative_mounts(spec: Spec) -> list[Mount]:
    return [mount for service in spec.services for mount in service.mounts if mount.beside]


def _secret_notes(spec: Spec) -> Iterator[str]:
    """Yield a dry-run note for each secret and config to upload. Sizes are omitted: they would reveal a password's
    length.
    """
    for file in (file for service in spec.services for file in service.files if not file.external):
        yield f"the {file.kind} {file.name} would be uploaded and mounted at {file.target}"
