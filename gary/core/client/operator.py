"""The client logic of the CLI: send a command to the local agent, or through it to a node that can run it. No IO.

Neither the local agent nor a node that claims to hold a deployment is trusted. Therefore:

- The local agent gets pseudonyms (hashes) of deployments instead of their names.
- The other node must present the operator's verification secret before it is sent anything.
- All traffic between the operator and that node is encrypted end to end.

``AskAgent`` sends an operation to the local agent. The CLI and the simulator each implement it.
"""

from __future__ import annotations

import base64
import binascii
import contextlib
import copy
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar

from gary.core.client.missing_access import MissingAccess, MissingGrant
from gary.core.messaging.stream_batches import BATCHES, unpacked
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.model.formats import FIRST
from gary.model.identity import NodeId, pseudonym
from gary.protocol import operations as ops
from gary.protocol.operations import CLUSTER_KEYS, Operation, Trait
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.access.trust.envelope import Entropy
    from gary.core.access.trust.keys import KeyPair
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.core.client.shared_access import SharedCredential

HELLO_WAIT_S = 3.0
COMMAND_TIMEOUT_S = 30.0
REMOVAL_WAIT_S = 60.0
REMOVAL_POLL_S = 0.5
TRY_NEXT_NODE_ON = (ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND, ErrorCode.ELSEWHERE)
"""Errors after which the next node is tried. For example, a node may not have received a new CA key yet."""

T = TypeVar("T")
AskAgent = Callable[[str, Mapping[str, Any]], Iterator[Mapping[str, Any]]]
"""Sends an operation's name and arguments to the local agent. Yields the response items, or raises ``CommandError``."""
SummaryOrError = dict[str, Any] | CommandError
MapSummaries = Callable[
    [Callable[[Mapping[str, Any]], SummaryOrError], Sequence[Mapping[str, Any]]], Iterable[SummaryOrError]
]
"""``map``, or an equivalent that uses several threads."""


@dataclass(frozen=True, slots=True)
class Recipient:
    """A node that claims to hold a deployment, with the data needed to encrypt a command for it."""

    node: NodeId
    key: bytes
    boot_epoch: int
    name: str


class _Unauthorized(CommandError):
    """A node has refused the handshake, because the deployment does not list the operator's key."""


class Operator:
    """A client that runs a user's commands against the cluster, signing them with the user's key when needed.

    ``load()`` returns the key pair, and is called only on first use. ``wall_s()`` returns Unix time.
    With ``sleep(seconds)``, a deploy waits until a removal of its application has ended.
    """

    def __init__(
        self,
        load: Callable[[], KeyPair],
        entropy: Entropy,
        wall_s: Callable[[], float],
        ask: AskAgent,
        map_summaries: MapSummaries = map,
        sleep: Callable[[float], object] | None = None,
    ) -> None:
        self._load = load
        self._entropy = entropy
        self._wall_s = wall_s
        self._ask_agent = ask
        self._map_summaries = map_summaries
        self._sleep = sleep

    def _ask(self, operation: Operation, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        return self._ask_agent(operation.name, arguments)

    @cached_property
    def key(self) -> KeyPair:
        return self._load()

    @cached_property
    def _version(self) -> Mapping[str, Any]:
        (answer,) = self._ask(ops.VERSION, {})
        return answer

    @cached_property
    def cluster(self) -> bytes:
        """The id of the local agent's cluster."""
        try:
            return bytes.fromhex(str(self._version.get("cluster")))
        except ValueError as error:
            raise CommandError(ErrorCode.INTERNAL, "the agent did not report its cluster id") from error

    def credential(self, name: str) -> str:
        """Return the credential that another user needs to grant this operator access to the deployment ``name``.

        With an empty name, it is for the cluster.
        """
        from gary.core.access.trust.credentials import credential

        return str(credential(self.key, name, self.cluster))

    def shared_credential(self, name: str) -> SharedCredential:
        """Like ``credential``, but also for the external secrets and shared networks of the application ``name``."""
        from gary.core.client.shared_access import shared_credential

        return shared_credential(self.key, name, self.cluster)

    def command(self, operation: Operation, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """Run a command on a node that can handle it, and yield the response items. Raises ``CommandError``."""
        name = _name_in(operation, arguments)
        if operation is ops.PS:
            (answer,) = self._ask(operation, arguments)
            yield self._list_deployments(answer)
        elif operation is ops.DOCTOR:
            (answer,) = self._ask(operation, arguments)
            yield {**answer, "other_deployments": self._list_deployments(answer)["deployments"]}
        elif operation is ops.DRAIN:
            yield from map(self._with_withheld_slots, self._run_cluster_command(operation, arguments))
        elif name:
            with self._listing_missing_grants(name, arguments):
                yield from self._run_deployment_command(name, operation, arguments)
        else:
            yield from self._run_cluster_command(operation, arguments)

    def deploy(self, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
        """Deploy an application: have a node resolve its image tags, upload what the node lacks, then send the spec.

        The response lists the pinned ``images``. Raises ``CommandError``. To deploy a spec without resolving, use
        ``command``.
        """
        name = _name_in(ops.DEPLOY, arguments)
        if self._version.get("settled") == FIRST:  # Gary 0.17 would then drop the pins and the uploaded files.
            message = f"cannot deploy {name}: the cluster's upgrade from Gary 0.1 is not finished"
            raise CommandError(ErrorCode.REFUSED, message, "nothing was changed; run 'gary upgrade --finish'")
        with self._listing_missing_grants(name, arguments):
            return self._after_removal(lambda: self._deploy(name, arguments, cargo))

    def _after_removal(self, deploy: Callable[[], T]) -> T:
        """Repeat ``deploy`` while it is refused because nodes still have the removed application."""
        for _ in range(round(REMOVAL_WAIT_S / REMOVAL_POLL_S)):
            try:
                return deploy()
            except CommandError as error:
                if self._sleep is None or error.details.get("removed") is not True:
                    raise
                self._sleep(REMOVAL_POLL_S)
        return deploy()

    def _deploy(self, name: str, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
        spec = self._with_secrets(arguments["spec"])
        app = pseudonym(name, self.cluster)
        (found,) = self._ask(ops.HOLDERS, {"app": app})
        resolved = cargo.read_response(
            self._run_deploy_step(found, ops.RESOLVE, app, name, {**arguments, **cargo.arguments()})
        )
        spec = _pinned(spec, resolved)
        cargo.check_images(resolved)
        cargo.deliver(resolved)
        same = [holder for holder in found.get("holders", ()) if holder.get("node") == resolved.get("node")]
        found = {**found, "holders": same} if same else found
        is_dry_run, warnings = bool(arguments.get("dry_run")), list[str]()
        if "volumes" in resolved:
            from gary.core.client.image_volumes import with_image_volumes

            spec, warnings = with_image_volumes(spec, resolved["volumes"], cargo.at_hand, is_dry_run=is_dry_run)
        if resolved.get("under_compose"):
            arguments = {**arguments, "under_compose": True}
        if resolved.get("is_drill"):  # It gets networks of its own, so it needs no shared one and takes no domain.
            spec = {**spec, "networks": [each for each in spec.get("networks", ()) if not each.get("external_name")]}
        spec, notes, present = self._with_networks(spec, is_planned=is_dry_run)
        _check_domains(spec, present)
        if cargo.preview and resolved.get("has_failover") and not is_dry_run:
            *_, plan = self._run_deploy_step(found, ops.DEPLOY, app, name, {**arguments, "spec": spec, "dry_run": True})
            cargo.preview(plan)
        *_, answer = self._run_deploy_step(found, ops.DEPLOY, app, name, {**arguments, "spec": spec})
        answer = _with_remarks(answer, warnings=[*resolved.get("warnings", ()), *warnings])
        pinned = {entry["image"]: entry["pin"]["origin"] for entry in spec["services"].values() if "pin" in entry}
        more = {
            "images": [{"name": image, "origin": pinned[image]} for image in sorted(pinned)],
            "notes": [*answer.get("notes", ()), *resolved.get("notes", ()), *notes],
            "moved_tags": resolved.get("moved_tags"),
        }
        answer = {**answer, **{key: entries for key, entries in more.items() if entries}}
        return _with_network_remarks(answer, spec, present)

    def prepare_run(self, service: str, spec: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
        """Give the images and files of ``spec`` to the node that will run ``service``, which is not deployed.

        Return the ``spec`` and ``node`` arguments for ``run``. Raises ``CommandError``.
        """
        name, spec = _name_in(ops.DEPLOY, {"spec": spec}), self._with_secrets(spec)
        arguments = {"service": service, "spec": spec, **cargo.arguments()}
        resolved = cargo.read_response(self._run_deployment_command(name, ops.RESOLVE_RUN, arguments))
        cargo.deliver(resolved)
        spec, _, _ = self._with_networks(_pinned(spec, resolved), is_planned=False)
        return {"spec": spec, "node": resolved.get("node")}

    def use_backups(self, operation: Operation, name: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """Run an operation that reads the backups of ``name``, and yield the response items.

        Like a deploy, it runs on a member, or on the local agent if the application does not exist.
        """
        app = pseudonym(name, self.cluster)
        if "spec" in arguments:
            with self._listing_missing_grants(name, arguments):
                spec, _, _ = self._with_networks(self._with_secrets(arguments["spec"]), is_planned=False)
            arguments = {**arguments, "spec": spec}
        (found,) = self._ask(ops.HOLDERS, {"app": app})
        if found.get("here") is True or not found.get("holders"):
            try:
                yield from self._run_cluster_command(
                    operation, {**arguments, "app": name, "operator": self.credential(name)}
                )
                return
            except CommandError as error:
                if error.code is not ErrorCode.ELSEWHERE:
                    raise
                found = error.details
        yield from self._send_to_any(found, operation, app, name, arguments)

    @contextlib.contextmanager
    def _listing_missing_grants(self, name: str, arguments: Mapping[str, Any]) -> Iterator[None]:
        """If a secret or network of the spec in ``arguments`` is refused, report all grants that the spec needs.

        If the application itself needs a grant, that one covers the secrets and networks that it already uses.
        """
        try:
            yield
        except MissingAccess as first:
            if first.grants[0].name == name:
                raise
            if own := self._refusal(name, ops.RESOLVE):
                raise own from first
            shared = (self._refusal(*used) for used in _shared_deployments(arguments["spec"]))
            grants = [grant for refusal in shared if refusal for grant in refusal.grants]
            raise MissingAccess(first.message, grants or first.grants) from first

    def _refusal(self, name: str, operation: Operation) -> MissingAccess | None:
        """Return the error of an ``operation`` that changes nothing, if it fails only for lack of a grant."""
        app = pseudonym(name, self.cluster)
        try:
            (found,) = self._ask(ops.HOLDERS, {"app": app})
            if found.get("holders"):
                list(self._send_to_any(found, operation, app, name, {}))
        except CommandError as error:
            return error if isinstance(error, MissingAccess) else None
        return None

    def _run_cluster_command(self, operation: Operation, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """Run a cluster-wide command on the local agent, or, if it redirects, as a signed command."""
        try:
            yield from self._ask(operation, arguments)
            return
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE or not operation.handler_for(CLUSTER_KEYS):
                raise
            if Trait.WITHOUT_DEPLOYMENT in operation.traits and error.details.get("deployment"):
                raise  # The command is for an application that other nodes store.
            found = error.details
        yield from self._send_to_any(found, operation, "", "", arguments)

    def _run_deployment_command(
        self, name: str, operation: Operation, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        """Run a command for the deployment ``name`` on the local agent, or, if it redirects, on a member node."""
        app = pseudonym(name, self.cluster)
        if operation is ops.DEPLOY:
            spec = self._with_secrets(arguments["spec"])
            spec, notes, present = self._with_networks(spec, is_planned=bool(arguments.get("dry_run")))

            def deploy() -> list[Mapping[str, Any]]:
                (holders,) = self._ask(ops.HOLDERS, {"app": app})
                return list(self._run_deploy_step(holders, ops.DEPLOY, app, name, {**arguments, "spec": spec}))

            for item in self._after_removal(deploy):
                yield _with_network_remarks(_with_remarks(item, notes=notes), spec, present)
            return
        try:
            yield from self._ask(operation, {**arguments, "app": app})
            return
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE:
                raise
            found = error.details
        rest = {key: value for key, value in arguments.items() if key != "app"}
        if operation is ops.LOGS:
            yield from unpacked(self._send_to_any(found, operation, app, name, {**rest, BATCHES: True}))
        else:
            yield from self._send_to_any(found, operation, app, name, rest)

    def _with_secrets(self, spec: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return ``spec`` with a reference added to each external secret and config, for nodes to fetch its value."""
        if not _external_files(spec):
            return spec
        spec = copy.deepcopy(spec)
        files = _external_files(spec)
        origins = {name: self._origin_of_secret(name) for name in sorted({file["external"] for file in files})}
        if missing := [name for name, origin in origins.items() if not origin]:
            message = f"external secret or config not found: {', '.join(map(repr, missing))}; nothing was deployed"
            hint = "; ".join(shell_command("gary secret set {} < FILE", name) for name in missing)
            raise CommandError(ErrorCode.NOT_FOUND, message, hint)
        for file in files:
            file["origin"] = origins[file["external"]]
        return spec

    def _origin_of_secret(self, name: str) -> str:
        """Return the reference with which nodes fetch the external secret ``name``, or an empty string if it is
        missing.
        """
        from gary.spec.external import PREFIX

        document = PREFIX + name
        try:
            *_, answer = self._run_deployment_command(document, ops.SECRET, {})
        except CommandError as error:
            if error.code is ErrorCode.NOT_FOUND:
                return ""
            message = f"cannot use the secret {name!r}: {error.message}"
            if isinstance(error, MissingAccess):
                raise MissingAccess(message, error.grants) from error
            raise CommandError(error.code, message, error.hint.replace("APP", document)) from error
        return str(answer.get("origin", ""))

    def _with_networks(
        self, spec: Mapping[str, Any], *, is_planned: bool
    ) -> tuple[Mapping[str, Any], list[str], dict[str, Mapping[str, Any]]]:
        """Return ``spec`` with the access keys of its shared networks, notes for the user, and each network's contents.

        Missing networks are created, except in a dry run (``is_planned``).
        """
        networks = spec.get("networks")
        if not isinstance(networks, list | tuple):
            return spec, [], {}
        known, notes, present = [], [], {}
        for network in networks:
            name = network.get("external_name") if isinstance(network, Mapping) else None
            if not isinstance(name, str) or not name:
                known.append(network)
                continue
            found = self._network(name)
            key = str(found.get("key", ""))
            present[name] = found
            if not key:
                notes.append(f"the shared network {name!r} {'would be' if is_planned else 'was'} created")
            if not key and not is_planned:
                self._create_network(name, is_internal=network.get("internal") is True)
                key = str(self._network(name).get("key", ""))
            known.append({**network, "key": key})
        return {**spec, "networks": known}, notes, present

    def _network(self, name: str) -> Mapping[str, Any]:
        """Return the access ``key`` and ``services`` of the shared network ``name``, or nothing if it is missing."""
        try:
            *_, answer = self._run_deployment_command(name, ops.NETWORK, {})
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            return {}
        return answer

    def _create_network(self, name: str, *, is_internal: bool) -> None:
        from gary.spec import shared_network, to_json

        for _ in self._run_deployment_command(
            name, ops.DEPLOY, {"spec": to_json(shared_network(name, is_internal=is_internal))}
        ):
            pass

    def _run_deploy_step(
        self, found: Mapping[str, Any], operation: Operation, app: str, name: str, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        """Run a deploy step on the local agent if it is a member or the deployment is new, otherwise on a member.

        In the second case, the local agent sees neither the spec nor any registry credentials.
        """
        if found.get("here") is True or not found.get("holders"):
            yield from self._run_cluster_command(operation, {**arguments, "operator": self.credential(name)})
            return
        try:
            yield from self._send_to_any(found, operation, app, name, arguments)
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            message = f"cannot deploy {name!r}: it is still being removed from other nodes"
            raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment", {"removed": True}) from error

    def _list_deployments(self, answer: Mapping[str, Any]) -> dict[str, Any]:
        """Complete the local agent's response to ``ps`` with summaries of the deployments on other nodes.

        ``withheld`` in the result lists the ids of deployments that this operator has no access to.
        """
        elsewhere = [place for place in answer.get("elsewhere", ()) if isinstance(place, Mapping)]
        found = [dict(summary) for summary in answer.get("deployments", ())]
        unanswered = [str(id) for id in answer.get("unanswered", ())]
        withheld: list[str] = []
        for place, summary in zip(elsewhere, self._map_summaries(self._summary, elsewhere), strict=True):
            if not isinstance(summary, CommandError):
                found.append(summary)
            elif summary.code is ErrorCode.REFUSED:
                withheld.append(str(place.get("deployment")))
            elif summary.code is not ErrorCode.NOT_FOUND:
                unanswered.append(str(place.get("deployment")))
        ordered = sorted(found, key=lambda summary: str(summary.get("name")))
        lost = {"lost": answer["lost"]} if answer.get("lost") else {}
        return {"deployments": ordered, "unanswered": sorted(unanswered), "withheld": sorted(withheld), **lost}

    def _with_withheld_slots(self, item: Mapping[str, Any]) -> Mapping[str, Any]:
        """Complete the result of a drain with the stateful slots that the local agent may not see.

        ``withheld`` in the result lists the ids of the deployments for which this operator cannot get them either.
        """
        if not item.get("withheld"):
            return item
        staying, withheld = list(item.get("staying", ())), []
        for place in item["withheld"]:
            id = str(place.get("deployment"))
            try:
                *_, answer = self._send_to_any(place, ops.STAYING, id, "", {})
                staying += answer.get("staying", ())
            except CommandError:
                withheld.append(id)
        return {**item, "staying": staying, "withheld": withheld}

    def _summary(self, place: Mapping[str, Any]) -> SummaryOrError:
        try:
            *_, last = self._send_to_any(place, ops.SUMMARY, str(place.get("deployment")), "", {})
        except CommandError as error:
            return error
        return dict(last)

    # Signed commands

    def _send_to_any(
        self, found: Mapping[str, Any], operation: Operation, deployment: str, name: str, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        """Send a signed command to each node in ``found`` in turn, until one of them runs it.

        ``deployment`` is empty for a cluster-wide command. ``name`` is empty if the node is to report the deployment's
        name.
        """
        failures: list[CommandError] = []
        holders = _holders(found)
        for holder in holders:
            failure = yield from self._try_holder(holder, operation, deployment, name, arguments)
            if failure is None:
                return
            failures.append(failure)
        failure = _most_informative(failures)
        if name and isinstance(failure, _Unauthorized) and not failure.details.get("is_drill"):
            nodes = sorted(
                holder.name for holder, error in zip(holders, failures, strict=True) if isinstance(error, _Unauthorized)
            )
            grant = MissingGrant(name, self._grant_command(name, operation), tuple(nodes))
            raise MissingAccess(failure.message, [grant]) from failure
        if found.get("removed") is True and failure.code in (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT):
            message = "the deployment was removed; only nodes that have not learned of the removal yet still have it"
            raise CommandError(ErrorCode.NOT_FOUND, message, "run 'gary ps' to list the deployments")
        raise failure

    def _grant_command(self, name: str, operation: Operation) -> str:
        """Return the command that gives this operator access to ``name``, after ``operation`` was refused."""
        role = {"--role": self._version.get("is_key_socket") is True and str(operation.least_role())}
        if operation is ops.NETWORK or _is_secret(name) or role["--role"] == "view":
            return shell_command("gary grant {} {} {}", name, self.credential(name), role)
        return shell_command("gary grant {} {} --with-shared {}", name, self.shared_credential(name), role)

    def _try_holder(
        self, holder: Recipient, operation: Operation, deployment: str, name: str, arguments: Mapping[str, Any]
    ) -> Generator[Mapping[str, Any], None, CommandError | None]:
        """Send a signed command to ``holder`` and yield its response. Return an error worth retrying elsewhere; raise
        others.
        """
        if deployment:
            try:
                self._verify_holder(holder, deployment, name, may_be_shared=_fits_shared(operation, name, arguments))
            except CommandError as error:
                return error  # After any error here, the node has not proved that it is a member.
        has_begun = False
        try:
            for item in self._send(holder, operation, deployment, arguments, COMMAND_TIMEOUT_S):
                # A stream that the node has accepted must not move to another node unnoticed, even if it is quiet.
                has_begun |= bool(item) or arguments.get("follow") is True
                if item:
                    yield item
        except CommandError as error:
            if has_begun or error.code not in TRY_NEXT_NODE_ON:
                raise
            return error
        return None

    def _verify_holder(self, holder: Recipient, deployment: str, name: str, *, may_be_shared: bool) -> None:
        """Verify that ``holder`` really has the deployment: it must return this operator's verification secret.

        Raises ``CommandError`` otherwise. With ``may_be_shared``, the secret may also be one that ``gary grant
        --with-shared`` has derived. The secret of a grant for the cluster always counts, though all nodes know it.
        """
        *_, answer = self._send(holder, ops.HELLO, deployment, {}, HELLO_WAIT_S)
        reported_name = str(answer.get("name", ""))
        own = self.shared_credential(name or reported_name)
        watchwords = [own.application.watchword, self.shared_credential("").application.watchword]
        if may_be_shared:
            watchwords.append(own.derived(name or reported_name).watchword)
        if isinstance(original := answer.get("drill_of"), str):
            from gary.spec.drills import drill_name

            if drill_name(original) == reported_name:
                watchwords.append(self.shared_credential(original).application.watchword)
        if answer.get("watchword") not in watchwords or (name and reported_name != name):
            message = (
                f"{holder.name} claims to have the deployment, but does not know the verification secret for your key"
            )
            hint = (
                "the node may be an impostor, or access was granted with a wrong credential; 'gary key APP' "
                "prints the right one"
            )
            raise CommandError(ErrorCode.UNAVAILABLE, message, hint)

    def _send(
        self, holder: Recipient, operation: Operation, deployment: str, arguments: Mapping[str, Any], wait_s: float
    ) -> Iterator[Mapping[str, Any]]:
        from gary.core.access.trust.envelope import BadEnvelope, sign_command

        try:
            sent = sign_command(
                self.key,
                holder.key,
                deployment=deployment,
                node=holder.node,
                boot_epoch=holder.boot_epoch,
                at_s=self._wall_s(),
                operation=operation.name,
                arguments=arguments,
                entropy=self._entropy,
            )
            relayed = {
                "node": holder.node,
                "envelope": base64.b64encode(sent.envelope).decode(),
                "timeout_s": wait_s,
            }
            for answer in self._ask(ops.RELAY, relayed):
                if "sealed" not in answer:
                    continue  # The relay reports lost items, which the sequence numbers also show.
                item = sent.open(_bytes(answer["sealed"]))
                if item.lost:
                    yield {"lost": item.lost}
                failure = error_in(item.content)
                if failure is not None and operation is ops.HELLO and failure.code is ErrorCode.REFUSED:
                    raise _Unauthorized(failure.code, failure.message, failure.hint, failure.details)
                if failure is not None:
                    raise failure
                yield item.content
        except BadEnvelope as error:
            message = f"the encrypted exchange with {holder.name} was tampered with or is invalid: {error}"
            hint = "the agent on this host, or that node, may be compromised"
            raise CommandError(ErrorCode.INTERNAL, message, hint) from error
        if not sent.is_answered:
            message = f"the response from {holder.name} was cut off"
            raise CommandError(
                ErrorCode.UNAVAILABLE, message, "the command may have succeeded; check before you try again"
            )


def _name_in(operation: Operation, arguments: Mapping[str, Any]) -> str:
    """Return the name of the deployment that a command applies to, or an empty string if there is none."""
    if operation is not ops.DEPLOY:
        return str(arguments.get("app") or "")
    spec = arguments.get("spec")
    return str(spec.get("name") or "") if isinstance(spec, Mapping) else ""


def _is_secret(name: str) -> bool:
    return "." in name  # Only the deployment name of an external secret has a dot.


def _fits_shared(operation: Operation, name: str, arguments: Mapping[str, Any]) -> bool:
    """Whether a command could be meant for a secret or a shared network, and reveals nothing of an application."""
    creates_network = operation is ops.DEPLOY and not arguments["spec"].get("services")
    return _is_secret(name) or Trait.ON_NETWORKS in operation.traits or creates_network


def _shared_deployments(spec: Mapping[str, Any]) -> list[tuple[str, Operation]]:
    """Return the deployment name of each external secret and shared network, with the operation that reads it."""
    from gary.spec.external import PREFIX

    secrets = sorted({PREFIX + file["external"] for file in _external_files(spec)})
    networks = (network.get("external_name") for network in spec.get("networks", ()))
    return [*((name, ops.SECRET) for name in secrets), *((name, ops.NETWORK) for name in networks if name)]


def _with_remarks(answer: Mapping[str, Any], **remarks: list[str]) -> Mapping[str, Any]:
    """Return ``answer`` with the ``remarks`` appended to its lists of the same names, such as ``warnings``."""
    return {**answer, **{kind: [*answer.get(kind, ()), *added] for kind, added in remarks.items() if added}}


def _check_domains(spec: Mapping[str, Any], present: Mapping[str, Mapping[str, Any]]) -> None:
    """Raise ``CommandError`` if ``spec`` adds a domain that another application has in a shared network."""
    if taken := {name: apps for found in present.values() for name, apps in found.get("domains", {}).items() if apps}:
        from gary.spec import from_json
        from gary.spec.domains import declared_domains

        for name in (name for service in from_json(spec).services for name in declared_domains(service)):
            if name in taken and spec["name"] not in taken[name]:
                message = f"cannot use the domain {name}: the application {taken[name][0]} has it"
                raise CommandError(ErrorCode.NAME_TAKEN, message, "deploy that application without it first")


def _with_network_remarks(
    answer: Mapping[str, Any], spec: Mapping[str, Any], present: Mapping[str, Mapping[str, Any]]
) -> Mapping[str, Any]:
    """Add remarks about DNS names and routing labels in shared networks. A node must have validated ``spec``."""
    if not present:
        return answer
    from gary.spec import from_json
    from gary.spec.name_clashes import clash_warnings
    from gary.spec.routing_labels import label_remarks

    parsed = from_json(spec)
    notes, warnings = label_remarks(parsed, {name: found.get("has_proxy") is True for name, found in present.items()})
    clashes = clash_warnings(parsed, {name: found.get("services") for name, found in present.items()})
    return _with_remarks(answer, notes=notes, warnings=[*clashes, *warnings])


def _external_files(spec: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the external secrets and configs in ``spec``. Malformed entries are skipped; the node rejects them."""
    services, files = spec.get("services"), []
    for service in services.values() if isinstance(services, Mapping) else ():
        if isinstance(service, Mapping) and isinstance(service.get("files"), list):
            files += service["files"]
    if isinstance(backup := spec.get("backup"), Mapping):
        files.append(backup.get("secret"))
    return [file for file in files if isinstance(file, dict) and isinstance(file.get("external"), str)]


def _pinned(spec: Mapping[str, Any], resolved: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return ``spec`` with the pinned images from the last response item of ``resolve`` merged into its services."""
    added = resolved.get("services")
    if not isinstance(added, Mapping):
        raise CommandError(ErrorCode.UNAVAILABLE, "the response was cut off while resolving the images", "deploy again")
    return {
        **spec,
        "services": {name: {**service, **added.get(name, {})} for name, service in spec["services"].items()},
    }


def _holders(found: Mapping[str, Any]) -> list[Recipient]:
    """Parse the nodes that an agent lists as holding a deployment. Skip any whose key does not match its id."""
    from gary.core.access.trust.keys import node_id_of

    holders: list[Recipient] = []
    for entry in found.get("holders", ()):
        match entry:
            case {"node": str(node), "key": str(key), "epoch": int(boot_epoch), "name": str(name)}:
                public = _public(key)
                if node_id_of(public) == node:
                    holders.append(Recipient(node, public, boot_epoch, name))
    return holders


def _public(key: str) -> bytes:
    try:
        return bytes.fromhex(key)
    except ValueError:
        return b""


def _bytes(sealed: object) -> bytes:
    try:
        return base64.b64decode(sealed, validate=True) if isinstance(sealed, str) else b""
    except (binascii.Error, ValueError):
        return b""


def _most_informative(failures: Sequence[CommandError]) -> CommandError:
    """Return the most informative error after all nodes failed: a refusal ranks highest, "not found" lowest."""
    order = (ErrorCode.REFUSED, ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE)
    ranked = sorted(failures, key=lambda failure: order.index(failure.code) if failure.code in order else len(order))
    if ranked:
        return ranked[0]
    return CommandError(ErrorCode.UNAVAILABLE, "cannot reach any node that has the deployment", "try again")
