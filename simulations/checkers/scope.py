"""Check that no part of a deployment's document reaches a node that is not its member (rule 2)."""

from __future__ import annotations

import base64
import re
from collections.abc import Collection, Iterable, Sequence

import msgpack

from gary.core.io.effects import Effect, Notify, Reply
from gary.core.messaging.messages import Invitation, Response, Snapshot, Sync
from gary.core.storage.stored_records import read_homes
from gary.model.identity import DeploymentId
from gary.spec import Spec
from gary.storage.base import AppendChanges, DropDocument, PutRecord, PutSnapshot, Table, Write
from gossip import Lane, Send
from gossip.transport import GUEST
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords, removed_instances
from simulations.checkers.frames import changes_of, messages
from simulations.cluster import Cluster
from simulations.content.images import LOGIN
from simulations.content.placeholders import FORMS
from simulations.host import Host

START_SIZE = 4
_PASSWORD = LOGIN.fields["password"].encode()
_SURVEY_REPLY_KEY = msgpack.packb("similar")


class Canaries:
    """Marker strings that are searched for in frames and writes to detect leaks.

    They are rarely present and most share a prefix, so searching for the prefixes first is much faster in large frames.
    """

    def __init__(self, words: Iterable[bytes]) -> None:
        self.words = sorted(set(words))
        self._starts = sorted({word[:START_SIZE] for word in self.words})
        self._pattern = re.compile(b"|".join(map(re.escape, self.words)) if self.words else b"(?!)")

    def found_in(self, data: bytes) -> set[bytes]:
        for start in self._starts:
            if start in data:
                return set(self._pattern.findall(data))
        return set()


class Scope(Checker):
    """Detects leaks by searching every message, disk write and API reply for ``canaries``, strings from documents."""

    name = "scope"
    about = "no part of a deployment's document reaches a node that is not listed as a member"
    watches = (Send, Reply, Notify)

    def __init__(self, disk_log: DiskRecords, canaries: Iterable[bytes]) -> None:
        super().__init__()
        self._disk_log = disk_log
        self._canaries = Canaries(canaries)
        self._documents: dict[bytes, set[DeploymentId]] = {word: set() for word in self._canaries.words}
        self._removed_names: set[tuple[str, bytes]] = set()
        self._unknown: set[tuple[str, DeploymentId]] = set()
        """Each host that has told a client that no node has a deployment. The client then sends the spec to it."""

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, Send):  # Nearly all effects are sends, and ``match`` is slow.
            for word in self._canaries.found_in(effect.frame):
                if self._names_removed_data(host, effect.frame, word):
                    self._removed_names.add((effect.peer.node, word))
                else:
                    self._check_canary(cluster, host, effect.peer.node, word)
            if effect.lane is Lane.BULK and self._disk_log.durable and not effect.peer.node.startswith(GUEST):
                self._check_frame(cluster, host, effect.peer.node, effect.frame)
            return
        match effect:
            case Reply(error={"error": {"code": "elsewhere", "details": {"deployment": id}}}) if (
                host.name,
                id,
            ) in self._unknown:
                self._unknown.remove((host.name, id))  # A concurrent deploy came first. The error repeats the name.
            case Reply(item=item, error=error) if effect.command not in cluster.resolving:
                if item.get("here") is False and item.get("holders") == []:
                    self._unknown.add((host.name, str(item["deployment"])))
                self._check_output(cluster, host, "an API reply", f"{item} {error}")
            case Notify(event):
                self._check_output(cluster, host, "an event", repr(event))
            case _:
                pass

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        for write in writes:
            match write:
                case AppendChanges(id, _) | PutSnapshot(id, _):
                    self._check_stored(cluster, host, id)
                case DropDocument():
                    pass
                case PutRecord(Table.DEPLOYMENT, name) if name.startswith("group/"):
                    for word in self._canaries.found_in(repr(write).encode()):
                        if word in FORMS or (host.agent is not None and not self._may_see(host, host.node, word)):
                            self.found(cluster, f"{host.name} stored {word!r} with the state of a replicated group")
                case PutRecord(Table.NODE, "notices"):
                    self._check_output(cluster, host, "the record of sent notifications", repr(write))
                case PutRecord(Table.DEPLOYMENT, id) if host.agent is not None and id in host.agent.deployments:
                    self._check_stored(cluster, host, id)  # A deploy that waits for other members' upgrades.
                case _:
                    for word in self._canaries.found_in(self._searched_part(host, write)):
                        self.found(cluster, f"{host.name} stored {word!r} on disk outside a deployment's document")

    def _searched_part(self, host: Host, write: Write) -> bytes:
        """Return ``write`` as bytes, without the volumes and host paths that a former member remembers (rule 11).

        The user chose their names, and they often contain that of the application, as ``/srv/photos/uploads`` does.
        """
        if not isinstance(write, PutRecord):
            return repr(write).encode()
        value = write.value
        for id in read_homes({write.key: value}):
            if host.agent is not None and self._disk_log.named.get(id, set()) & {*host.agent.here.enrolment.nodes}:
                value = msgpack.packb([[*home[:4], *home[5:]] for home in msgpack.unpackb(value)])
        return b" ".join((write.key.encode(), value))

    def _names_removed_data(self, host: Host, frame: bytes, word: bytes) -> bool:
        """Whether ``word`` is a removed application's name, which ``frame`` has in the part ``data`` of a survey."""
        bodies = (each.body for each in messages(frame) if isinstance(each, Response))
        replies = (msgpack.unpackb(body) for body in bodies if word in body and _SURVEY_REPLY_KEY in body)
        if host.agent is None or not any(word not in msgpack.packb({**each, "data": None}) for each in replies):
            return False
        id = host.agent.here.enrolment.id_of(word.decode(errors="replace"))
        return any(removed_instances(each, id) for each in self._disk_log.hosts.get(id, {}).values())

    def _check_canary(self, cluster: Cluster, host: Host, to: str, word: bytes) -> None:
        if to.startswith(GUEST):
            self.found(cluster, f"{host.name} sent deployment data to a node that has not joined yet")
        elif word == _PASSWORD:
            # A member whose engine is unavailable asks another member to pull the image.
            deployments = () if host.agent is None else host.agent.deployments.values()
            if not any(to in deployment.state.members for deployment in deployments):
                self.found(
                    cluster,
                    f"{host.name} sent registry credentials to node {to[:6]}, which shares no deployment with it",
                )
        elif not self._may_see(host, to, word):
            self.found(
                cluster, f"{host.name} leaked {word!r} to node {to[:6]}, which is not a member of that deployment"
            )

    def _may_see(self, host: Host, node: str, word: bytes) -> bool:
        """Whether ``node`` has been listed as a member of a deployment whose document contains ``word``."""
        documents = self._documents[word]
        for id, deployment in host.agent.deployments.items() if host.agent is not None else ():
            if id not in documents and word in _text_of(deployment.state.specs.values()):
                documents.add(id)
            self._disk_log.name_members(host, id)
        return any(node in self._disk_log.named.get(id, ()) for id in documents)

    def _check_frame(self, cluster: Cluster, host: Host, to: str, frame: bytes) -> None:
        for message in messages(frame):
            match message:
                case Invitation(_, id) | Snapshot(id) | Sync(id):
                    self._disk_log.name_members(host, id)
                    if to not in self._disk_log.named.get(id, ()) and changes_of(message):
                        self.found(
                            cluster,
                            (f"{host.name} sent document {id[:6]} to node {to[:6]}, which is not listed as a member"),
                        )

    def _check_stored(self, cluster: Cluster, host: Host, id: DeploymentId) -> None:
        if host.agent is None or id not in host.agent.deployments:
            return
        founder = id not in self._disk_log.named
        self._disk_log.name_members(host, id)
        if not founder and host.node not in self._disk_log.named[id]:
            self.found(cluster, f"{host.name} stores document {id[:6]} but is not listed as a member")

    def _check_output(self, cluster: Cluster, host: Host, output: str, text: str) -> None:
        for word in self._canaries.found_in(text.encode()):
            if word in FORMS:
                self.found(cluster, f"{output} of {host.name} reveals the value of a secret, config or file")
            elif not self._may_see(host, host.node, word) and (host.node, word) not in self._removed_names:
                self.found(
                    cluster,
                    f"{output} of {host.name} reveals {word!r}, although the node is not a member of that deployment",
                )


def _text_of(specs: Collection[Spec]) -> bytes:
    """Return ``specs`` as searchable bytes, including the secret and file values that ``repr`` omits."""
    services = [service for spec in specs for service in spec.services]
    payloads = [spec.value for spec in specs] + [file.payload for service in services for file in service.files]
    payloads += [mount.payload for service in services for mount in service.mounts]
    values = [payload.data for payload in payloads if payload and payload.data]
    return b" ".join([repr(list(specs)).encode(), *values, *map(base64.b64encode, values)])
