"""``gary doctor`` checks of the host: the agent, its settings, disk space, logs, file permissions and engines."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from gary.core.commands.doctor.facts import HostFacts
from gary.core.commands.doctor.findings import Finding, Severity, format_bytes, severity_of, worst
from gary.core.commands.node_names import counted, listed
from gary.core.host.engines import START_ENGINE
from gary.core.io.data_requests import Feature
from gary.text.shell_commands import shell_command

FREE_BYTES_LOW = 1024**3
FREE_BYTES_MIN = 64 * 1024**2
FREE_FILES_LOW = 10_000
FREE_FILES_MIN = 1_000
LOG_BYTES_LARGE = 500 * 1024**2
"""The size of one service's unrotated logs on a host from which they are reported."""
_MAKE_ROOM = "free up disk space, but do not prune volumes: Docker counts data without a container as unused"

_LACKING = {
    Feature.FILES: (
        "secrets, configs and uploaded files do not work on this host",
        "services that mount them cannot start here, and data cannot be moved, backed up or replicated",
        "use an engine that sees the host's files, such as the package docker.io; Docker from snap does not",
    ),
    Feature.COPIES: (
        "moves and backups do not work on this host",
        "data cannot be copied to or from this host",
        "correct that cause; in LXC, enable nesting",
    ),
    Feature.REPLICATION: (
        "replication does not work on this host",
        "it can neither run a replicated service nor keep a copy of one",
        "it needs root, btrfs and loop devices; RHEL has no btrfs, and in LXC, set replication_dir to a btrfs",
    ),
}


def agent(facts: HostFacts) -> Iterable[Finding]:
    """Check that the agent responds on its API socket."""
    socket = facts.socket
    if socket is not None and socket.answers:
        yield Finding("agent", Severity.OK, socket.what)
    elif socket is not None:
        why = "without an agent, the host's containers keep running but Gary does not manage them"
        yield Finding("agent", Severity.PROBLEM, socket.what, why, socket.remedy)


def settings(facts: HostFacts) -> Iterable[Finding]:
    """Check that the agent's settings are valid."""
    if facts.settings:
        why = "an agent that is started without flags will exit immediately"
        yield Finding(
            "settings", Severity.PROBLEM, "; ".join(facts.settings), why, "'gary agent --help' lists the valid settings"
        )
    elif facts.settings is not None:
        yield Finding("settings", Severity.OK, "the settings are valid")


def disk(facts: HostFacts) -> Iterable[Finding]:
    """Check that the state directory is writable and has enough free space and inodes."""
    state_dir = facts.disk
    if facts.write_failure:
        why = "while this node cannot save its state, it accepts no new replicas and makes no changes"
        remedy = "free up space or repair the disk; the agent recovers automatically"
        yield Finding("disk", Severity.PROBLEM, f"cannot write to disk: {facts.write_failure}", why, remedy)
    if state_dir is None:
        return
    if state_dir.failure:
        why = "the state directory holds the node's identity and its deployments"
        remedy = "run 'gary doctor' as the user that runs the agent"
        yield Finding("disk", Severity.PROBLEM, f"cannot read {state_dir.path}: {state_dir.failure}", why, remedy)
        return
    for point in state_dir.silent_shares:
        why = "containers that mount a path in it cannot start, and its data cannot be checked, moved or saved"
        remedy = "check its server and the network to it; the agent recovers automatically"
        yield Finding("disk", Severity.WARNING, f"the file system at {point} does not answer", why, remedy)
    files = "" if state_dir.free_files is None else f" and {state_dir.free_files} inodes"
    what = f"{state_dir.path} has {format_bytes(state_dir.free_bytes)}{files} free"
    by_bytes = severity_of(state_dir.free_bytes, FREE_BYTES_LOW, FREE_BYTES_MIN)
    by_inodes = (
        Severity.OK
        if state_dir.free_files is None
        else severity_of(state_dir.free_files, FREE_FILES_LOW, FREE_FILES_MIN)
    )
    verdict = worst([by_bytes, by_inodes])
    if verdict is Severity.OK:
        yield Finding("disk", verdict, what)
    else:
        yield Finding("disk", verdict, what, "a node with a full disk accepts no new replicas", _MAKE_ROOM)


def logs(facts: HostFacts) -> Iterable[Finding]:
    """Check that no service has large container logs that the engine never rotates."""
    sizes: Counter[tuple[str, str]] = Counter()
    for log in facts.unrotated_logs:
        sizes[log.application, log.service] += log.size_bytes or 0
    large = [(names, size_bytes) for names, size_bytes in sizes.most_common() if size_bytes >= LOG_BYTES_LARGE]
    for (application, service), size_bytes in large:
        what = f"the logs of {application}/{service} use {format_bytes(size_bytes)} and are not rotated"
        show = shell_command("gary logs {}/{}", application, service)
        remedy = (
            "add 'logging: {driver: json-file, options: {max-size: 10m, max-file: 3}}' to the service and deploy it; "
            f"this deletes all but the end of its containers' logs, so first save what you need from '{show}'; "
            "do not truncate or delete the engine's files"
        )
        yield Finding("logs", Severity.WARNING, what, "they grow until the disk is full", remedy)
    if unknown := sum(log.size_bytes is None for log in facts.unrotated_logs):
        what = (
            f"the agent has no access to the files of {counted(unknown, 'unrotated container log')} to check the size"
        )
        yield Finding("logs", Severity.OK, what)
    elif facts.unrotated_logs and not large:
        yield Finding("logs", Severity.OK, f"unrotated container logs use {format_bytes(sizes.total())}")


def privacy(facts: HostFacts) -> Iterable[Finding]:
    """Check that other users cannot access the state directory."""
    state_dir = facts.disk
    if state_dir is None or state_dir.failure:
        return
    if not state_dir.exposed:
        yield Finding("privacy", Severity.OK, f"only the agent's user can access {state_dir.path}")
        return
    why = "a user who can read the node's keys can impersonate the node and read its containers' settings and secrets"
    chmod = shell_command("chmod go-rwx {}", state_dir.path)
    remedy = f"{chmod} (without -R: containers need the modes of their mounted files)"
    if len(state_dir.exposed) > 1:
        remedy += "; if an untrusted user may have copied the keys, read 'After a theft' in docs/operating/security.md"
    yield Finding("privacy", Severity.PROBLEM, f"other users can access {listed(state_dir.exposed)}", why, remedy)


def engines(facts: HostFacts) -> Iterable[Finding]:
    """Check that each configured container engine responds."""
    answering = [engine for engine in facts.engines or () if engine.answers]
    for engine in facts.engines or ():
        check = f"engine {engine.name}"
        reason = f": {engine.reason}" if engine.reason else ""
        if engine.answers:
            yield Finding(check, Severity.OK, "the engine is responding")
        elif answering and not engine.has_answered:
            why = (
                "this node can only run services that work with the "
                f"{' or '.join(other.name for other in answering)} runtime"
            )
            option = shell_command("--runtime {}", answering[0].name)
            remedy = f"start the engine, or enable only the runtimes that this host has: {option}"
            yield Finding(check, Severity.WARNING, f"the engine is not responding{reason}", why, remedy)
        else:
            why = "replicas that use this engine are moved to other nodes"
            yield Finding(check, Severity.PROBLEM, f"the engine is not responding{reason}", why, START_ENGINE)


def features(facts: HostFacts) -> Iterable[Finding]:
    """Name the features that do not work on this host, although it runs containers."""
    for feature, cause in facts.lacking_features or ():
        what, why, remedy = _LACKING[feature]
        yield Finding("features", Severity.WARNING, f"{what}: {cause}", why, remedy)
    if facts.lacking_features == ():
        yield Finding("features", Severity.OK, "mounted files, moves and replication work on this host")


def host_access(facts: HostFacts) -> Iterable[Finding]:
    """Name the hosts on which any node can become root. That is the default, and so no problem."""
    if facts.accepting_host_access:
        what = f"any node can become root on {listed(facts.accepting_host_access)}"
        yield Finding("host access", Severity.OK, f"{what}; 'gary setup --decline all' prevents that", is_notable=True)
    elif facts.accepting_host_access is not None:
        yield Finding("host access", Severity.OK, "all live nodes decline host access")
