"""An operator: gives a command to the local agent, and gets it to a node that can carry it out.

The local agent may be hostile, and so may be any node that claims to hold a deployment. Therefore

- the local agent is told pseudonyms of deployments, no names;
- the other node has to show the operator's watchword before it is told anything;
- what passes between the operator and that node is in envelopes.

This does no IO. ``AskAgent`` puts an operation to the local agent; the command line and the simulation have one each.
"""

from __future__ import annotations

import base64
import binascii
import copy
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any

from gary.core.batches import BATCHES, unpacked
from gary.errors import CommandError, ErrorCode, error_in
from gary.formats import FIRST, PINS
from gary.identity import NodeId, pseudonym

if TYPE_CHECKING:
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.core.trust.envelope import Entropy
    from gary.core.trust.keys import KeyPair

HELLO_WAIT_S = 3.0
ORDER_WAIT_S = 30.0
DEPLOY = "deploy"
RESOLVE = "resolve"
"""These two are the only operations on a deployment that need not exist yet."""
CLUSTER_ORDERS = ("expel", "rotate", "admit")
ASKED_OF_THE_NEXT = (ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND, ErrorCode.ELSEWHERE)
"""With these errors another node may do better: one that vouches may not have the secret of a new root yet, say."""

AskAgent = Callable[[str, Mapping[str, Any]], Iterator[Mapping[str, Any]]]
"""Puts an operation with its arguments to the local agent. Gives the items of the answer, or raises ``CommandError``.
"""
SummaryOrError = dict[str, Any] | CommandError
MapSummaries = Callable[
    [Callable[[Mapping[str, Any]], SummaryOrError], Sequence[Mapping[str, Any]]], Iterable[SummaryOrError]
]
"""``map``, or something that does the same on several threads."""


@dataclass(frozen=True, slots=True)
class Holder:
    """A node that claims to hold a deployment, and what is needed to seal an order to it."""

    node: NodeId
    key: bytes
    boot_epoch: int
    name: str
    reads: int = FIRST


class Operator:
    """``load()`` gives the operator's key pair, and is called only if that is needed. ``wall_s()``: since 1970."""

    def __init__(
        self,
        load: Callable[[], KeyPair],
        entropy: Entropy,
        wall_s: Callable[[], float],
        ask: AskAgent,
        map_summaries: MapSummaries = map,
    ) -> None:
        self._load = load
        self._entropy = entropy
        self._wall_s = wall_s
        self._ask = ask
        self._map_summaries = map_summaries

    @cached_property
    def key(self) -> KeyPair:
        return self._load()

    @cached_property
    def _version(self) -> Mapping[str, Any]:
        (answer,) = self._ask("version", {})
        return answer

    @cached_property
    def cluster(self) -> bytes:
        """The id of the local agent's cluster."""
        try:
            return bytes.fromhex(str(self._version.get("cluster")))
        except ValueError as error:
            message = "the agent does not say which cluster it is in"
            raise CommandError(ErrorCode.INTERNAL, message, "is it older than this command?") from error

    def credential(self, name: str) -> str:
        """What somebody needs to grant this operator the deployment called ``name``."""
        from gary.core.trust.credentials import credential

        return str(credential(self.key, name, self.cluster))

    def command(self, operation: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """The items of the answer, from a node that can give it. Raises ``CommandError``."""
        name = _name_in(operation, arguments)
        if operation == "ps":
            (answer,) = self._ask(operation, arguments)
            yield self._census(answer)
        elif name:
            yield from self._about_deployment(name, operation, arguments)
        else:
            yield from self._about_cluster(operation, arguments)

    def deploy(self, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Mapping[str, Any]:
        """Have a member pin the images, upload what it lacks, and deploy there. Raises ``CommandError``.

        The answer lists the pinned ``images``. ``command`` deploys a spec as it is.
        """
        name, spec = _name_in(DEPLOY, arguments), self._with_secrets(arguments["spec"])
        app = pseudonym(name, self.cluster)
        (found,) = self._ask("holders", {"app": app})
        resolved: Mapping[str, Any] = {}
        if self._knows_pins(found):
            for resolved in self._of_deployer(found, RESOLVE, app, name, {**arguments, **cargo.arguments()}):
                if "progress" in resolved:
                    cargo.progress(str(resolved["progress"]))
            spec = _pinned(spec, resolved)
            cargo.deliver(resolved)
            same = [one for one in found.get("holders", ()) if one.get("node") == resolved.get("node")]
            found = {**found, "holders": same} if same else found
        else:
            cargo.check_can_stay()
        spec, notes, present = self._with_networks(spec, is_planned=bool(arguments.get("dry_run")))
        *_, answer = self._of_deployer(found, DEPLOY, app, name, {**arguments, "spec": spec})
        pinned = {one["image"]: one["pin"]["origin"] for one in spec["services"].values() if "pin" in one}
        more = {
            "images": [{"name": image, "origin": pinned[image]} for image in sorted(pinned)],
            "notes": [*answer.get("notes", ()), *resolved.get("notes", ()), *notes],
            "warnings": [*answer.get("warnings", ()), *_clash_warnings(spec, present)],
        }
        return {**answer, **{key: entries for key, entries in more.items() if entries}}

    def _knows_pins(self, found: Mapping[str, Any]) -> bool:
        """Whether the upgrade from Gary 0.1 has ended, and none who may take the deploy has that still."""
        return _format(self._version.get("settled")) >= PINS and all(one.reads >= PINS for one in _holders(found))

    def _about_cluster(self, operation: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """The local agent answers; or it names nodes that vouch for the cluster, and one of them does."""
        try:
            yield from self._ask(operation, arguments)
            return
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE or operation not in CLUSTER_ORDERS:
                raise
            found = error.details
        yield from self._order(found, operation, "", "", arguments)

    def _about_deployment(self, name: str, operation: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """The local agent answers if it holds the deployment; or it names the holders, and one of them does."""
        app = pseudonym(name, self.cluster)
        if operation == DEPLOY:
            spec = self._with_secrets(arguments["spec"])
            spec, notes, present = self._with_networks(spec, is_planned=bool(arguments.get("dry_run")))
            (holders,) = self._ask("holders", {"app": app})
            for item in self._of_deployer(holders, DEPLOY, app, name, {**arguments, "spec": spec}):
                yield _with_remarks(item, notes=notes, warnings=_clash_warnings(spec, present))
            return
        try:
            yield from self._ask(operation, {**arguments, "app": app})
            return
        except CommandError as error:
            if error.code is not ErrorCode.ELSEWHERE:
                raise
            found = error.details
        rest = {key: value for key, value in arguments.items() if key != "app"}
        if operation == "logs" and rest.get("previous"):
            # An order of its own: an older holder would ignore the argument, and send the current output.
            yield from self._order(found, "previous_logs", app, name, rest)
        elif operation == "logs":
            yield from unpacked(self._order(found, operation, app, name, {**rest, BATCHES: True}))
        else:
            yield from self._order(found, operation, app, name, rest)

    def _with_secrets(self, spec: Mapping[str, Any]) -> Mapping[str, Any]:
        """``spec`` with the origins of its external secrets and configs, by which a member gets their values."""
        if not _external_files(spec):
            return spec
        spec = copy.deepcopy(spec)
        files = _external_files(spec)
        origins = {name: self._origin_of_secret(name) for name in sorted({file["external"] for file in files})}
        if missing := [name for name, origin in origins.items() if not origin]:
            message = f"there is no external secret or config {', '.join(map(repr, missing))}; nothing was deployed"
            hint = "; ".join(f"gary secret set {name} < FILE" for name in missing)
            raise CommandError(ErrorCode.NOT_FOUND, message, hint)
        for file in files:
            file["origin"] = origins[file["external"]]
        return spec

    def _origin_of_secret(self, name: str) -> str:
        """Empty: there is no such secret."""
        from gary.spec.external import PREFIX

        document = PREFIX + name
        try:
            *_, answer = self._about_deployment(document, "secret", {})
        except CommandError as error:
            if error.code is ErrorCode.NOT_FOUND:
                return ""
            message = f"the secret {name!r} cannot be used: {error.message}"
            raise CommandError(error.code, message, error.hint.replace("APP", document)) from error
        return str(answer.get("origin", ""))

    def _with_networks(
        self, spec: Mapping[str, Any], *, is_planned: bool
    ) -> tuple[Mapping[str, Any], list[str], dict[str, object]]:
        """``spec`` with the keys of its shared networks, notes on what was done, and the services in each network.

        Networks that are missing are made, unless the deploy is only ``is_planned``.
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
            if found.get("services"):
                present[name] = found["services"]
            if not key:
                notes.append(
                    f"the network {name!r}, which applications share, {'would be' if is_planned else 'was'} made"
                )
            if not key and not is_planned:
                self._make_network(name, is_internal=network.get("internal") is True)
                key = str(self._network(name).get("key", ""))
            known.append({**network, "key": key})
        return {**spec, "networks": known}, notes, present

    def _network(self, name: str) -> Mapping[str, Any]:
        """Its ``key`` and its ``services``. Empty: there is no such network."""
        try:
            *_, answer = self._about_deployment(name, "network", {})
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            return {}
        return answer

    def _make_network(self, name: str, *, is_internal: bool) -> None:
        from gary.spec import shared_network, to_json

        for _ in self._about_deployment(name, DEPLOY, {"spec": to_json(shared_network(name, is_internal=is_internal))}):
            pass

    def _of_deployer(
        self, found: Mapping[str, Any], operation: str, app: str, name: str, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        """The local agent takes this step if it holds the deployment, or if nobody does. Else a holder does.

        In that case the local agent sees neither the spec nor any login.
        """
        if not self._knows_pins(found):
            arguments = {**arguments, "spec": _for_first_format(arguments["spec"])}
        if found.get("here") is True or not found.get("holders"):
            yield from self._ask(operation, {**arguments, "operator": self.credential(name)})
            return
        try:
            yield from self._order(found, operation, app, name, arguments)
        except CommandError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            message = f"those that held {name!r} let go of it just now"
            raise CommandError(ErrorCode.CONFLICT, message, "try again in a moment") from error

    def _census(self, answer: Mapping[str, Any]) -> dict[str, Any]:
        """The local agent's ``answer`` to ``ps``, with summaries of the deployments that only others hold.

        ``withheld``: the ids of those that this operator may not command.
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
        return {"deployments": ordered, "unanswered": sorted(unanswered), "withheld": sorted(withheld)}

    def _summary(self, place: Mapping[str, Any]) -> SummaryOrError:
        try:
            *_, last = self._order(place, "summary", str(place.get("deployment")), "", {})
        except CommandError as error:
            return error
        return dict(last)

    # Envelopes

    def _order(
        self, found: Mapping[str, Any], operation: str, deployment: str, name: str, arguments: Mapping[str, Any]
    ) -> Iterator[Mapping[str, Any]]:
        """Order ``operation`` of the holders in ``found``, one after the other, until one carries it out.

        ``deployment`` is empty for an order about the cluster. ``name`` is empty if the holder is to say the name.
        """
        failures: list[CommandError] = []
        for holder in _holders(found):
            failure = yield from self._order_of(holder, operation, deployment, name, arguments)
            if failure is None:
                return
            failures.append(failure)
        failure = _most_telling(failures)
        if found.get("removed") is True and failure.code in (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT):
            message = "it was removed, and what is left of it is with nodes that have not heard of that yet"
            raise CommandError(ErrorCode.NOT_FOUND, message, "'gary ps' lists what there is")
        raise failure

    def _order_of(
        self, holder: Holder, operation: str, deployment: str, name: str, arguments: Mapping[str, Any]
    ) -> Generator[Mapping[str, Any], None, CommandError | None]:
        """The items of ``holder``'s answer. Returns the error if the next holder may do better, else raises it."""
        if deployment:
            try:
                self._greet(holder, deployment, name)
            except CommandError as error:
                return error  # Whatever it says: it has not proved to be a member.
        has_begun = False
        try:
            for item in self._send(holder, operation, deployment, arguments, ORDER_WAIT_S):
                has_begun = True
                yield item
        except CommandError as error:
            if has_begun or error.code not in ASKED_OF_THE_NEXT:
                raise
            return error
        return None

    def _greet(self, holder: Holder, deployment: str, name: str) -> None:
        """Raises ``CommandError`` unless ``holder`` shows this operator's watchword for the deployment."""
        from gary.core.trust.credentials import credential

        *_, answer = self._send(holder, "hello", deployment, {}, HELLO_WAIT_S)
        said = str(answer.get("name", ""))
        watchword = credential(self.key, name or said, self.cluster).watchword
        if answer.get("watchword") != watchword or (name and said != name):
            message = f"{holder.name} says that it holds the deployment, and does not know this key's watchword for it"
            hint = "it may lie; or this key was granted with a wrong one: 'gary key APP' prints what is to be granted"
            raise CommandError(ErrorCode.UNAVAILABLE, message, hint)

    def _send(
        self, holder: Holder, operation: str, deployment: str, arguments: Mapping[str, Any], wait_s: float
    ) -> Iterator[Mapping[str, Any]]:
        from gary.core.trust.envelope import BadEnvelope, write_order

        try:
            sent = write_order(
                self.key,
                holder.key,
                deployment=deployment,
                node=holder.node,
                boot_epoch=holder.boot_epoch,
                at_s=self._wall_s(),
                operation=operation,
                arguments=arguments,
                entropy=self._entropy,
            )
            relayed = {
                "node": holder.node,
                "envelope": base64.b64encode(sent.envelope).decode(),
                "timeout_s": wait_s,
            }
            for answer in self._ask("relay", relayed):
                if "sealed" not in answer:
                    continue  # It reports that items were lost; their sequence numbers show it, too.
                item = sent.open(_bytes(answer["sealed"]))
                if item.lost:
                    yield {"lost": item.lost}
                failure = error_in(item.content)
                if failure is not None:
                    raise failure
                if item.content:
                    yield item.content
        except BadEnvelope as error:
            message = f"what passed between this command and {holder.name} was changed on the way: {error}"
            hint = "the agent on this host, or that node, is not what it seems"
            raise CommandError(ErrorCode.INTERNAL, message, hint) from error
        if not sent.is_answered:
            message = f"the answer of {holder.name} broke off"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "it may have been done: look, then try again")


def _name_in(operation: str, arguments: Mapping[str, Any]) -> str:
    """The deployment that a command is about; empty if it is about none."""
    if operation != DEPLOY:
        return str(arguments.get("app") or "")
    spec = arguments.get("spec")
    return str(spec.get("name") or "") if isinstance(spec, Mapping) else ""


def _with_remarks(answer: Mapping[str, Any], **remarks: list[str]) -> Mapping[str, Any]:
    """``answer`` with further entries in some of its lists."""
    return {**answer, **{kind: [*answer.get(kind, ()), *added] for kind, added in remarks.items() if added}}


def _clash_warnings(spec: Mapping[str, Any], present: Mapping[str, object]) -> list[str]:
    """For a spec that a node has accepted."""
    if not present:
        return []
    from gary.spec import from_json
    from gary.spec.name_clashes import clash_warnings

    return clash_warnings(from_json(spec), present)


def _external_files(spec: Mapping[str, Any]) -> list[dict[str, Any]]:
    """What is malformed is passed over: the member refuses it."""
    services, files = spec.get("services"), []
    for service in services.values() if isinstance(services, Mapping) else ():
        if isinstance(service, Mapping) and isinstance(service.get("files"), list):
            files += service["files"]
    return [file for file in files if isinstance(file, dict) and isinstance(file.get("external"), str)]


def _pinned(spec: Mapping[str, Any], resolved: Mapping[str, Any]) -> Mapping[str, Any]:
    """``spec`` with what the last item of ``resolve`` adds to its services."""
    added = resolved.get("services")
    if not isinstance(added, Mapping):
        raise CommandError(ErrorCode.UNAVAILABLE, "the answer about the images broke off", "deploy again")
    return {**spec, "services": {name: {**one, **added.get(name, {})} for name, one in spec["services"].items()}}


def _for_first_format(spec: Mapping[str, Any]) -> Mapping[str, Any]:
    """``spec`` without what Gary 0.1 does anyway, and refuses to be told."""

    def without(service: object) -> object:
        if not isinstance(service, Mapping):
            return service
        entries = (entry for entry in service.items() if entry != ("pull_policy", "missing"))
        return {key: value for key, value in entries if key != "healthcheck_defaults"}

    services = spec.get("services")
    if not isinstance(services, Mapping):
        return spec
    return {**spec, "services": {name: without(service) for name, service in services.items()}}


def _format(said: object) -> int:
    return said if isinstance(said, int) else FIRST


def _holders(found: Mapping[str, Any]) -> list[Holder]:
    """The holders that an agent names. One whose key does not belong to its id is left out."""
    from gary.core.trust.keys import node_id_of

    holders: list[Holder] = []
    for one in found.get("holders", ()):
        match one:
            case {"node": str(node), "key": str(key), "epoch": int(boot_epoch), "name": str(name)}:
                public = _public(key)
                if node_id_of(public) == node:
                    holders.append(Holder(node, public, boot_epoch, name, _format(one.get("reads"))))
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


def _most_telling(failures: Sequence[CommandError]) -> CommandError:
    """The most useful of the reasons why no holder could be used: a refusal says most, "not found" least."""
    order = (ErrorCode.REFUSED, ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE)
    ranked = sorted(failures, key=lambda failure: order.index(failure.code) if failure.code in order else len(order))
    if ranked:
        return ranked[0]
    return CommandError(ErrorCode.UNAVAILABLE, "no node that holds the deployment can be reached", "try again")
