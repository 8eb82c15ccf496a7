"""The table of operations: each one's name, who may call it, its handler, its HTTP route, its arguments and its reply.

The HTTP server, the CLI and the agent's dispatcher read this table. So it imports nothing that would slow their start.
Names, routes and arguments are part of released protocols: add to them, but never change them.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Flag, auto
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from gary.model.roles import Role
from gary.protocol.arguments import (
    Field,
    address,
    array,
    count,
    flag,
    lines,
    mapping,
    replica_counts,
    seconds,
    strings,
    text,
    timestamp,
)

if TYPE_CHECKING:
    import typing_extensions  # Python 3.11 has no defaults for type variables.

    from gary.protocol.replies import (
        access,
        actions,
        backups,
        common,
        containers,
        deploy,
        diagnostics,
        drills,
        events,
        images,
        networks,
        nodes,
        notifications,
        placement,
        replication,
        reports,
        routing,
        status,
        uploads,
        usage,
        volumes,
    )

    Reply = typing_extensions.TypeVar("Reply", covariant=True, default=Any)
    Item = typing_extensions.TypeVar("Item", covariant=True, default=Any)
else:
    Reply, Item = TypeVar("Reply"), TypeVar("Item")

LEAVE_TIMEOUT_S = 120.0
DRAIN_TIMEOUT_S = 120.0
REBALANCE_TIMEOUT_S = 600.0
DRILL_TIMEOUT_S = 3600.0
PURGE_TIMEOUT_S = 300.0
NEWEST_BACKUP = "newest"


class Caller(Flag):
    """Who sends a command. An operation refuses the callers that it does not list."""

    SOCKET = auto()
    """A client of this node's API socket."""
    KEY_SOCKET = auto()
    """A client of this node's key socket, which has not shown a key."""
    VIEWER = auto()
    DEPLOYER = auto()
    ADMIN = auto()
    """These three sign a command for a deployment, with a key that has the role for it or for the cluster."""
    CLUSTER_VIEWER = auto()
    CLUSTER_DEPLOYER = auto()
    CLUSTER_ADMIN = auto()
    """These three sign a command that names no deployment, with a key that has the role for the cluster."""
    NODE_MANAGER = auto()
    """The holder of a key that is granted for the cluster without a role, in a signed command."""
    CREATOR = auto()
    """It signs a command for an application that its key has created, or may create, with a grant for a pattern.

    Such a key is also a ``DEPLOYER`` of what it has created.
    """
    MEMBER = auto()
    """Another member of the deployment whose ID is in the argument ``deployment``."""
    NODE = auto()
    """Any other node of the cluster."""


ROLE_CALLERS = {
    Role.VIEW: (Caller.VIEWER, Caller.CLUSTER_VIEWER),
    Role.DEPLOY: (Caller.DEPLOYER, Caller.CLUSTER_DEPLOYER),
    Role.ADMIN: (Caller.ADMIN, Caller.CLUSTER_ADMIN),
}
"""For each role, the caller of a command for a deployment, and that of a command for the cluster."""
DEPLOYMENT_KEYS = Caller.VIEWER | Caller.DEPLOYER | Caller.ADMIN
CLUSTER_KEYS = Caller.CLUSTER_VIEWER | Caller.CLUSTER_DEPLOYER | Caller.CLUSTER_ADMIN | Caller.NODE_MANAGER


class Trait(Flag):
    NONE = 0
    STREAMS = auto()
    """The HTTP response is JSON lines."""
    ON_FULL_DISK = auto()
    """It needs neither the disk nor a peer, so it works while the agent cannot record its start."""
    REPORTS_HEALTH = auto()
    """It waits while the agent is starting, since it would report every replica as unhealthy."""
    WITHOUT_DEPLOYMENT = auto()
    """From the socket, it also works if this node does not store the deployment. Its handler then gets none."""
    ON_NETWORKS = auto()
    """It applies to a shared network, and sends no data of an application."""
    CHANGES_OWN_NODE = auto()
    """It changes the node that receives it, unless its argument ``node`` names another."""
    ENDS_ON_EXPULSION = auto()
    """From the socket, it ends when this node is expelled, as all commands about a deployment do."""
    UNINTERRUPTIBLE = auto()
    """Its handler runs to the end even if the caller leaves."""
    NO_EVENT = auto()
    """It prepares another command, or logs its own event. Other signed commands that do more than view get one."""


APP = Field("app", text(255))
"""The name of a deployment in a route. It selects the deployment that the handler gets."""
OPERATIONS: dict[str, Operation] = {}


class Operation(Generic[Reply, Item]):
    """One row of the table. Its handlers return a ``Reply``. Those of a stream send ``Item``s before that.

    ``handlers``: for each kind of caller, ``MODULE:FUNCTION`` in ``gary.core.commands``. A handler that shares state
    between commands is ``MODULE:CLASS.METHOD``. ``route``: the HTTP method and path, for the socket. A field is in the
    path if that has ``{NAME}``, and otherwise in the query of a ``GET`` or in the body.
    """

    __slots__ = ("fields", "handlers", "method", "name", "path", "traits")

    def __init__(
        self, name: str, handlers: Mapping[Caller, str], route: str = "", *fields: Field, traits: Trait = Trait.NONE
    ) -> None:
        self.name, self.handlers, self.fields, self.traits = name, handlers, fields, traits
        self.method, _, self.path = route.partition(" ")
        OPERATIONS[name] = self

    def __repr__(self) -> str:
        return f"Operation({self.name!r})"

    def handler_for(self, caller: Caller) -> str | None:
        return next((handler for callers, handler in self.handlers.items() if caller & callers), None)

    def least_role(self) -> Role:
        """Return the lowest role with which a key may run this operation."""
        return next((role for role, (own, wide) in ROLE_CALLERS.items() if self.handler_for(own | wide)), Role.ADMIN)

    def fields_in(self, part: str) -> tuple[Field, ...]:
        """Return the fields in the ``path``, ``query`` or ``body`` of an HTTP request."""
        if part == "path":
            return tuple(field for field in (APP, *self.fields) if f"{{{field.name}}}" in self.path)
        others = tuple(field for field in self.fields if f"{{{field.name}}}" not in self.path)
        return others if (part == "query") == (self.method == "GET") else ()


_SOCKET, _NO_KEY, _MEMBER, _NODE = Caller.SOCKET, Caller.KEY_SOCKET, Caller.MEMBER, Caller.NODE
# Each of these is the socket, a role and the higher roles.
_ADMIN, _CLUSTER_ADMIN = _SOCKET | Caller.ADMIN, _SOCKET | Caller.CLUSTER_ADMIN
_DEPLOY, _CLUSTER_DEPLOY = _ADMIN | Caller.DEPLOYER, _CLUSTER_ADMIN | Caller.CLUSTER_DEPLOYER
_VIEW, _CLUSTER_VIEW = _DEPLOY | Caller.VIEWER, _CLUSTER_DEPLOY | Caller.CLUSTER_VIEWER
_MANAGE, _CREATOR = _CLUSTER_ADMIN | Caller.NODE_MANAGER, Caller.CREATOR
_STREAMS, _ON_FULL_DISK, _ON_NETWORKS = Trait.STREAMS, Trait.ON_FULL_DISK, Trait.ON_NETWORKS
_OWN_NODE, _UNINTERRUPTIBLE = Trait.CHANGES_OWN_NODE, Trait.UNINTERRUPTIBLE
_HEALTH = Trait.REPORTS_HEALTH | _ON_FULL_DISK | _ON_NETWORKS
_MAY_BE_NEW, _NO_EVENT = Trait.WITHOUT_DEPLOYMENT, Trait.NO_EVENT

_GET, _POST = "GET /v1/deployments/{app}", "POST /v1/deployments/{app}"
_DRY_RUN, _FORCE, _REPLACE = Field("dry_run", flag, False), Field("force", flag, False), Field("replace", flag, False)
_SLOT, _TO, _ID = Field("slot", text(512)), Field("to", text(64), None), Field("id", text(64))
_SPEC, _CREDENTIAL = Field("spec", mapping), Field("operator", text(255), None)
_NODE_ID, _NODE_NAME = Field("node", text(64)), Field("node", text(255))
_ANY_SERVICE, _ANY_INDEX = Field("service", text(255), None), Field("index", text(255), None)
_SERVICE, _SERVICES, _SLOTS = Field("service", text(255)), Field("services", strings, None), Field("slots", strings)
_FOLLOW, _BRIEF, _SIZES = Field("follow", flag, False), Field("brief", flag, False), Field("sizes", flag, False)

# The cluster and its nodes

VERSION: Operation[nodes.VersionReply] = Operation(
    "version",
    {_SOCKET | _NODE: "nodes.nodes:version", _NO_KEY: "nodes.nodes:key_socket_version"},
    "GET /v1/version",
    traits=_ON_FULL_DISK,
)
NODES: Operation[nodes.NodesReply] = Operation("nodes", {_SOCKET | _NO_KEY: "nodes.nodes:nodes"}, "GET /v1/nodes")
UPGRADE: Operation[nodes.UpgradeReply] = Operation("upgrade", {_SOCKET: "nodes.upgrade:upgrade"}, "GET /v1/upgrade")
FINISH: Operation[nodes.UpgradeReply] = Operation("finish", {_SOCKET: "nodes.upgrade:finish"}, "POST /v1/upgrade")
KEPT_STATE: Operation[nodes.KeptStateReply] = Operation(
    "kept_state", {_NODE: "nodes.upgrade:kept_state"}, "", Field("delete", flag, False)
)
DOCTOR: Operation[diagnostics.DoctorReply] = Operation(
    "doctor", {_SOCKET: "doctor.examination:doctor"}, "GET /v1/doctor", traits=_ON_FULL_DISK
)
CLOCK: Operation[diagnostics.ClockReply] = Operation("clock", {_NODE: "doctor.requests:clock"})
DIAL_BACK: Operation[diagnostics.DialBackReply] = Operation(
    "dial_back", {_NODE: "doctor.requests:Dials.dial_back"}, traits=_UNINTERRUPTIBLE
)

_JOIN = (Field("peer", address, None), Field("token", text(8192), None), Field("work_alone", flag, False))
JOIN: Operation[nodes.JoinReply] = Operation(
    "join", {_SOCKET: "nodes.join:join"}, "POST /v1/join", *_JOIN, traits=_OWN_NODE | _UNINTERRUPTIBLE
)
_LEAVE = (Field("timeout_s", seconds(), LEAVE_TIMEOUT_S), Field("abandon_data", flag, False))
LEAVE: Operation[nodes.LeaveReply, common.Progress] = Operation(
    "leave", {_SOCKET: "nodes.leave:leave"}, "POST /v1/leave", *_LEAVE, traits=_STREAMS | _OWN_NODE
)
_DRAIN = (Field("node", text(255), None), Field("timeout_s", seconds(), DRAIN_TIMEOUT_S))
DRAIN: Operation[nodes.DrainReply, nodes.DrainItem] = Operation(
    "drain", {_MANAGE: "nodes.drain:drain"}, "POST /v1/drain", *_DRAIN, _DRY_RUN, traits=_STREAMS | _OWN_NODE
)
UNDRAIN: Operation[nodes.DrainReply] = Operation(
    "undrain", {_MANAGE: "nodes.drain:drain"}, "POST /v1/undrain", _DRAIN[0], traits=_OWN_NODE
)
_DRAINED = (Field("drained", flag, None), Field("explain", flag, False), _DRY_RUN)
DRAIN_NODE: Operation[nodes.DrainNodeReply] = Operation(
    "drain_node", {_NODE: "nodes.drain:Draining.serve"}, "", *_DRAINED, traits=_UNINTERRUPTIBLE
)
STAYING: Operation[nodes.StayingReply] = Operation("staying", {DEPLOYMENT_KEYS: "nodes.drain:staying"})

VOLUMES: Operation[volumes.VolumesReply] = Operation(
    "volumes", {_SOCKET: "volumes.volumes:volumes"}, "GET /v1/volumes", _SIZES, traits=_ON_FULL_DISK
)
REMOVE_VOLUME: Operation[volumes.RemoveVolumeReply] = Operation(
    "remove_volume",
    {_SOCKET: "volumes.volumes:remove"},
    "DELETE /v1/volumes/{volume}",
    Field("volume", text(255)),
    traits=_ON_FULL_DISK | _OWN_NODE | _UNINTERRUPTIBLE,
)

# Trust and access

TRUST: Operation[access.TrustReply] = Operation(
    "trust", {_CLUSTER_VIEW: "access.trust:trust"}, "GET /v1/trust", traits=_ON_FULL_DISK
)
_INVITE = (Field("uses", count, 1), Field("expires_s", count, 3600), Field("vouch", flag, True))
INVITE: Operation[access.InviteReply] = Operation(
    "invite", {_SOCKET: "access.trust:invite"}, "POST /v1/invitations", *_INVITE, traits=_UNINTERRUPTIBLE
)
INVITATIONS: Operation[access.InvitationsReply] = Operation(
    "invitations", {_SOCKET: "access.trust:invitations"}, "GET /v1/invitations", traits=_ON_FULL_DISK
)
_INVITATION = Field("invitation", text(64))
REVOKE: Operation[access.RevokeReply] = Operation(
    "revoke", {_SOCKET: "access.trust:revoke"}, "DELETE /v1/invitations/{invitation}", _INVITATION
)
PLAN_EXPULSION: Operation[access.PlanExpulsionReply] = Operation(
    "plan_expulsion", {_MANAGE: "access.trust:plan"}, "GET /v1/nodes/{node}/expel", _NODE_NAME, traits=_NO_EVENT
)
EXPEL: Operation[access.ExpelReply] = Operation(
    "expel", {_MANAGE: "access.trust:expel"}, "POST /v1/nodes/{node}/expel", _NODE_NAME
)
_ROTATE = (Field("overlap_s", seconds(days_max=366), 7 * 86_400.0), Field("urgent", flag, False))
ROTATE: Operation[access.RotateReply] = Operation(
    "rotate", {_MANAGE: "access.trust:rotate"}, "POST /v1/rotate", *_ROTATE, traits=_UNINTERRUPTIBLE
)
EXPORT_CA: Operation[access.ExportCaReply] = Operation(
    "export_ca", {_SOCKET: "access.ca:export_key"}, "POST /v1/ca/export", traits=_ON_FULL_DISK
)
_CA_KEY = (Field("cluster", text(64)), Field("key", text(8192)))
IMPORT_CA: Operation[access.ImportCaReply] = Operation(
    "import_ca", {_SOCKET: "access.ca:import_key"}, "POST /v1/ca/import", *_CA_KEY, traits=_UNINTERRUPTIBLE
)
ADMIT: Operation[access.AdmitReply] = Operation(
    "admit", {_MANAGE: "access.grants:admit"}, "POST /v1/operators", Field("key", text(64))
)
_GRANT = (Field("operator", text(255)), Field("revoke", flag, False))
GRANT: Operation[access.GrantReply] = Operation(
    "grant", {_ADMIN: "access.grants:grant"}, f"{_POST}/grant", *_GRANT, traits=_ON_NETWORKS
)
_TERMS = (_GRANT[0], Field("role", text(16), None), Field("expires_s", count, None), Field("name", text(64), None))
GRANT_ROLE: Operation[access.GrantReply] = Operation(
    "grant_role", {_ADMIN: "access.grants:grant"}, f"{_POST}/grants", *_TERMS, traits=_ON_NETWORKS
)
GRANT_CLUSTER: Operation[access.GrantReply] = Operation(
    "grant_cluster",
    {_CLUSTER_ADMIN: "access.grants:grant_cluster"},
    "POST /v1/grants",
    *_TERMS,
    _GRANT[1],
    traits=_UNINTERRUPTIBLE,
)
GRANT_PATTERN: Operation[access.GrantReply] = Operation(
    "grant_pattern",
    {_CLUSTER_ADMIN: "access.grants:grant_pattern"},
    "POST /v1/pattern-grants",
    *(*_GRANT, *_TERMS[2:], Field("pattern", text(63)), Field("domains", strings, None)),
    *(Field(name, count, None) for name in ("max_containers", "max_memory_mib", "max_processes")),
    traits=_UNINTERRUPTIBLE,
)
REVOKE_KEY: Operation[access.GrantReply] = Operation(
    "revoke_key",
    {_CLUSTER_ADMIN: "access.grants:revoke_key"},
    "POST /v1/revocations",
    _GRANT[0],
    traits=_UNINTERRUPTIBLE,
)
CHECK_GRANT: Operation[access.CheckGrantReply] = Operation(
    "check_grant", {_NODE: "access.shared_grants:answer"}, "", _ID, Field("key", text(64))
)
HELLO: Operation[routing.HelloReply] = Operation("hello", {DEPLOYMENT_KEYS: "access.grants:hello"})
_RELAY = (_NODE_ID, Field("envelope", text(3 * 1024 * 1024)), Field("timeout_s", seconds(), 30.0))
RELAY: Operation[routing.RelayReply, routing.RelayReply] = Operation(
    "relay",
    {_SOCKET | _NO_KEY: "access.relays:relay"},
    "POST /v1/relay",
    *_RELAY,
    traits=_STREAMS | Trait.ENDS_ON_EXPULSION,
)
SIGNED_COMMAND: Operation[routing.SignedCommandReply, routing.SignedCommandReply] = Operation(
    "order", {_NODE: "access.signed_commands:SignedCommands.carry_out"}
)

# Notifications

_RECEIVER = (Field("url", text(2048)), Field("name", text(64), None), Field("heartbeat", flag, False))
ADD_RECEIVER: Operation[notifications.AddReceiverReply] = Operation(
    "add_receiver", {_CLUSTER_ADMIN: "notifications.notify:add"}, "POST /v1/receivers", *_RECEIVER
)
RECEIVERS: Operation[notifications.ReceiversReply] = Operation(
    "receivers", {_CLUSTER_ADMIN: "notifications.notify:receivers"}, "GET /v1/receivers", traits=_NO_EVENT
)
REMOVE_RECEIVER: Operation[notifications.RemoveReceiverReply] = Operation(
    "remove_receiver",
    {_CLUSTER_ADMIN: "notifications.notify:remove"},
    "DELETE /v1/receivers/{name}",
    Field("name", text(64)),
)
TEST_RECEIVERS: Operation[notifications.TestReceiversReply] = Operation(
    "test_receivers", {_CLUSTER_ADMIN: "notifications.notify:test"}, "POST /v1/receivers/test", _RECEIVER[1]
)
SHARE_LOSSES: Operation[common.Empty] = Operation(
    "share_losses", {_NODE: "replies.loss_json:merge"}, "", Field("hosts", array), Field("removed", array)
)
SHARE_NOTICES: Operation[notifications.ShareNoticesReply] = Operation(
    "share_notices", {_NODE: "notifications.notify:merge_notices"}, "", Field("notices", array)
)

# The state of deployments

PS: Operation[status.PsReply] = Operation(
    "ps",
    {_SOCKET: "status.status:ps", _NO_KEY: "access.key_socket:ps"},
    "GET /v1/deployments",
    traits=Trait.REPORTS_HEALTH | _ON_FULL_DISK,
)
SUMMARY: Operation[status.SummaryReply] = Operation(
    "summary", {DEPLOYMENT_KEYS: "status.status:summary"}, traits=_ON_NETWORKS
)
STATUS: Operation[status.StatusReply] = Operation(
    "status", {_VIEW: "status.status:status"}, _GET, _BRIEF, traits=_HEALTH
)
ACTIONS: Operation[actions.ActionsReply] = Operation(
    "actions", {_VIEW: "actions:actions"}, f"{_GET}/actions", _ANY_SERVICE
)
PROMISES: Operation[status.PromisesReply] = Operation(
    "promises", {_VIEW: "status.status:promises"}, f"{_GET}/promises", traits=_HEALTH
)
ENDPOINTS: Operation[status.EndpointsReply] = Operation(
    "endpoints", {_VIEW: "status.status:endpoints"}, f"{_GET}/endpoints", traits=_HEALTH
)
REPORT: Operation[reports.ReportReply] = Operation(
    "report", {_MEMBER: "status.status:report"}, "", _SIZES, _BRIEF, Field("replicas", flag, False)
)
HOLDERS: Operation[routing.HoldersReply] = Operation(
    "holders",
    {_SOCKET: "deployment_lookup:holders", _NO_KEY: "access.key_socket:holders"},
    f"{_GET}/holders",
    traits=_MAY_BE_NEW | _ON_FULL_DISK,
)
PLACEMENT: Operation[placement.PlacementReply] = Operation(
    "placement", {_VIEW: "status.placement_facts:placement_facts"}, f"{_GET}/placement"
)
HISTORY: Operation[deploy.HistoryReply] = Operation("history", {_VIEW: "deploy.history:generations"}, f"{_GET}/history")
CONFIG: Operation[deploy.ConfigReply] = Operation(
    "config", {_VIEW: "deploy.history:config"}, f"{_GET}/config", Field("generation", count)
)
NETWORK: Operation[networks.NetworkReply] = Operation(
    "network",
    {_DEPLOY: "networks.shared_network:network"},
    f"{_GET}/network",
    traits=_ON_FULL_DISK | _ON_NETWORKS | _NO_EVENT,
)
SECRET: Operation[deploy.SecretReply] = Operation(
    "secret", {_DEPLOY: "access.secrets:secret"}, f"{_GET}/secret", traits=_ON_FULL_DISK | _NO_EVENT
)

STATS: Operation[diagnostics.StatsReply] = Operation("stats", {_VIEW: "status.stats:stats"}, f"{_GET}/stats")
HOST_STATS: Operation[diagnostics.HostStatsReply] = Operation(
    "host_stats", {_SOCKET | _NO_KEY: "status.stats:host_stats"}, "GET /v1/stats"
)
LOCAL_STATS: Operation[usage.UsageReport] = Operation("local_stats", {_MEMBER: "status.stats:Measurements.report"})
LOCAL_HOST_STATS: Operation[usage.UsageReport] = Operation(
    "local_host_stats", {_NODE: "status.stats:Measurements.report"}
)
_PERIOD = (Field("since", timestamp, None), Field("until", timestamp, None), Field("points", count, 120))
PAST_USAGE: Operation[usage.PastUsageReply] = Operation(
    "past_usage", {_VIEW: "status.past_usage:of_application"}, f"{_GET}/usage", *_PERIOD
)
PAST_HOST_USAGE: Operation[usage.PastUsageReply] = Operation(
    "past_host_usage", {_SOCKET | _NO_KEY: "status.past_usage:of_hosts"}, "GET /v1/usage", *_PERIOD
)
LOCAL_PAST_USAGE: Operation[usage.PastUsageReport] = Operation(
    "local_past_usage", {_MEMBER: "status.past_usage:own"}, "", *_PERIOD
)
LOCAL_PAST_HOST_USAGE: Operation[usage.PastUsageReport] = Operation(
    "local_past_host_usage", {_NODE: "status.past_usage:own"}, "", *_PERIOD
)

_EVENTS_SINCE = Field("since", timestamp, None)
_EVENTS = (
    Field("app", text(255), None),
    _FOLLOW,
    _EVENTS_SINCE,
    Field("until", timestamp, None),
    Field("tail", count, None),
)
_EVENTS_TRAITS = _STREAMS | _ON_FULL_DISK | _ON_NETWORKS | Trait.ENDS_ON_EXPULSION
EVENTS: Operation[common.Empty, events.EventRow] = Operation(
    "events", {_VIEW | _CLUSTER_VIEW: "status.events:events"}, "GET /v1/events", *_EVENTS, traits=_EVENTS_TRAITS
)
LOCAL_EVENTS: Operation[events.LocalEventsReply, events.JournalPart] = Operation(
    "local_events", {_NODE: "status.events:local_events"}, "", Field("marks", mapping, None), _FOLLOW
)
TIMELINE: Operation[events.TimelineReply] = Operation(
    "timeline", {_VIEW: "status.events:timeline"}, f"{_GET}/timeline", _EVENTS_SINCE, traits=_ON_FULL_DISK
)

_LOGS: tuple[Field, ...] = (
    _ANY_SERVICE,
    _ANY_INDEX,
    _FOLLOW,
    Field("tail", count, None),
    Field("previous", flag, False),
)
_LOGS += (Field("since", timestamp, None), Field("until", timestamp, None), Field("timestamps", flag, False))
LOGS: Operation[containers.LogsReply, containers.LogsItem] = Operation(
    "logs", {_VIEW: "containers.logs:logs"}, f"{_GET}/logs", *_LOGS, traits=_STREAMS | _ON_FULL_DISK
)
LOCAL_LOGS: Operation[containers.LogsReply, containers.LogsItem] = Operation(
    "local_logs", {_MEMBER: "containers.logs:local_logs"}, "", *_LOGS
)
LOCAL_PREVIOUS_LOGS: Operation[containers.LogsReply, containers.LogsItem] = Operation(
    "local_previous_logs", {_MEMBER: "containers.previous_logs:own"}, "", *_LOGS
)

# Changes to deployments

_USE_DATA = Field("use_data", strings, None)
_NEW_DATA = Field("new_data", flag, False)
_SECRETS = Field("secrets", mapping, None)
_RELEASE = (
    *(Field("user", text(64), None), Field("message", text(200), None)),
    *(Field("commit", text(64), None), Field("has_changes", flag, False)),
)
_CHANGE = (_SPEC, _DRY_RUN, _REPLACE, _CREDENTIAL)
DEPLOY: Operation[deploy.DeployReply] = Operation(
    "deploy",
    {_DEPLOY | _CLUSTER_DEPLOY | _CREATOR: "deploy.deploy:deploy"},
    "POST /v1/deployments",
    *_CHANGE,
    *_RELEASE,
    Field("take_over", flag, False),
    Field("must_fit", flag, False),
    Field("under_compose", flag, False),
    _SERVICES,
    _USE_DATA,
    _NEW_DATA,
    _SECRETS,
    traits=_MAY_BE_NEW,
)
REMOVE: Operation[deploy.RemoveReply] = Operation(
    "remove", {_ADMIN | _CREATOR: "deploy.remove:remove"}, "DELETE /v1/deployments/{app}", traits=_ON_NETWORKS
)
PURGE: Operation[volumes.PurgeReply, common.Empty] = Operation(
    "purge",
    {_ADMIN | _CLUSTER_ADMIN | _CREATOR: "deploy.purge:purge"},
    f"{_POST}/purge",
    *(_DRY_RUN, Field("expected", strings, None), Field("timeout_s", seconds(), PURGE_TIMEOUT_S)),
    traits=_STREAMS | _MAY_BE_NEW,
)
LIST_OWN_DATA: Operation[volumes.OwnDataReply] = Operation(
    "list_own_data", {_NODE: "volumes.purge_host:report"}, "", _ID, Field("proof", text(64)), Field("soon", flag, False)
)
PURGE_HOST: Operation[common.Empty] = Operation(
    "purge_host",
    {_NODE: "volumes.purge_host:accept"},
    "",
    *(_ID, Field("instances", strings), Field("spared", strings), Field("hosts", strings)),
)
SCALE: Operation[deploy.DeployReply] = Operation(
    "scale", {_DEPLOY: "deploy.scale:scale"}, f"{_POST}/scale", Field("services", replica_counts)
)
_RECREATE = Field("recreate", flag, False)
RESTART: Operation[deploy.DeployReply] = Operation(
    "restart", {_DEPLOY: "deploy.restart:restart"}, f"{_POST}/restart", _ANY_SERVICE, _RECREATE, _NEW_DATA
)
STOP: Operation[deploy.DeployReply] = Operation(
    "stop", {_DEPLOY: "deploy.stops:stop_or_start"}, f"{_POST}/stop", _SERVICES
)
START: Operation[deploy.DeployReply] = Operation(
    "start", {_DEPLOY: "deploy.stops:stop_or_start"}, f"{_POST}/start", _SERVICES, Field("resume", flag, False)
)
_ROLLBACK = (Field("generation", count, None), Field("expected", text(128), None), _DRY_RUN, *_RELEASE)
ROLLBACK: Operation[deploy.DeployReply] = Operation(
    "rollback", {_DEPLOY: "deploy.history:rollback"}, f"{_POST}/rollback", *_ROLLBACK
)
_REBALANCE = (_DRY_RUN, Field("timeout_s", seconds(), REBALANCE_TIMEOUT_S))
REBALANCE: Operation[deploy.RebalanceReply, common.Progress] = Operation(
    "rebalance", {_DEPLOY: "nodes.rebalance:rebalance"}, f"{_POST}/rebalance", *_REBALANCE, traits=_STREAMS
)
OFFER_SLOTS: Operation[deploy.OfferSlotsReply] = Operation(
    "offer_slots", {_MEMBER: "nodes.rebalance:offer_slots"}, "", _SLOTS
)

_SALTED = (Field("salt", text(512)), Field("except", text(512)), Field("digests", array))
CHECK_ADDRESSES: Operation[deploy.CheckAddressesReply] = Operation(
    "check_addresses", {_NODE: "deploy.address_check:answer_check"}, "", *_SALTED
)
CHECK_NEEDS: Operation[nodes.CheckNeedsReply] = Operation(
    "check_needs", {_NODE: "nodes.inventory:answer"}, "", _SALTED[0], Field("needs", array)
)
CHECK_REPLICATION: Operation[deploy.CheckReplicationReply] = Operation(
    "check_replication", {_NODE: "deploy.host_check:answer_check"}
)
MEASURE_DATA: Operation[deploy.MeasureDataReply] = Operation(
    "measure_data", {_MEMBER: "deploy.disk_estimate:measure"}, "", _SLOTS
)
MEASURE_LIVE: Operation[drills.MeasureLiveReply] = Operation(
    "measure_live", {_MEMBER: "drills.data.measuring:measure_here"}
)
_UPLOAD = (Field("path", lines(4096)), Field("imprint", text(128)), Field("files", mapping, None))
LEFT_EDITS: Operation[uploads.LeftEditsReply] = Operation(
    "left_edits",
    {_DEPLOY: "volumes.mounts.left_edits:left_edits"},
    f"{_POST}/edits",
    *_UPLOAD,
    Field("identity", text(128), None),
    Field("modes", text(128), None),
    traits=_NO_EVENT,
)
INSPECT_UPLOAD: Operation[uploads.InspectUploadReply] = Operation(
    "inspect_upload", {_MEMBER: "volumes.mounts.edit_search:inspect"}, "", *_UPLOAD, Field("may_be_larger", flag, False)
)
LIST_UPLOAD: Operation[uploads.ListUploadReply] = Operation(
    "list_upload", {_MEMBER: "volumes.mounts.left_edits:list_upload"}, "", Field("digest", text(128))
)
_PARTS = (Field(name, mapping, None) for name in ("project", "paths", "data", "users"))
SURVEY: Operation[deploy.SurveyReply] = Operation("survey", {_NODE: "survey:answer"}, "", *_SALTED[:2], *_PARTS)
LAYER_FILES: Operation[deploy.LayerFilesReply] = Operation(
    "layer_files", {_NODE: "deploy.take_over:answer"}, "", Field("project", text(512))
)
SEARCH_DOMAINS: Operation[access.SearchDomainsReply] = Operation(
    "search_domains", {_NODE: "access.shared_grants:answer_search"}, "", *_SALTED[:2], Field("digests", strings)
)
_PREVIEWS = (_SALTED[0], Field("creator", text(512)), Field("pattern", text(63)))
COUNT_PREVIEWS: Operation[access.CountPreviewsReply] = Operation(
    "count_previews", {_NODE: "access.preview_limits:answer_count"}, "", *_PREVIEWS
)
_NETWORK_NAME = (*_SALTED[:2], Field("name", text(512)), Field("engine", flag, False))
SEARCH_NETWORK: Operation[networks.SearchNetworkReply] = Operation(
    "search_network", {_NODE: "networks.name_check:answer"}, "", *_NETWORK_NAME
)
FIND_CLIENTS: Operation[networks.ClientsReply] = Operation(
    "find_clients", {_MEMBER: "networks.remaining_clients:answer"}, traits=_ON_FULL_DISK
)

# Images and files

EARLIER_IMAGES: Operation[images.EarlierImagesReply] = Operation(
    "earlier_images", {_NODE: "images.earlier_images:answer"}, "", Field("id", text(512)), Field("keys", strings)
)
_ARTIFACTS: tuple[Field, ...] = (Field("logins", mapping, None), Field("at_hand", mapping, None))
_ARTIFACTS += (Field("built", array, None), Field("blobs", array, None))
_RESOLVE = (_SPEC, _DRY_RUN, _REPLACE, *_ARTIFACTS, Field("kept", mapping, None), _USE_DATA, _NEW_DATA)
RESOLVE: Operation[images.ResolveReply, images.ResolveItem] = Operation(
    "resolve",
    {_DEPLOY | _CLUSTER_DEPLOY | _CREATOR: "images.resolve:resolve"},
    "POST /v1/resolve",
    *_RESOLVE,
    _SERVICES,
    traits=_STREAMS | _MAY_BE_NEW | _NO_EVENT,
)
INSPECT_IMAGES: Operation[images.InspectImagesReply] = Operation(
    "inspect_images",
    {_SOCKET: "member_engines:inspect_images"},
    "POST /v1/images/inspect",
    Field("names", strings),
)
_IMAGE = (Field("name", text(512)), Field("platform", text(512), ""), Field("of_registry", flag, False))
ASK_ENGINE: Operation[images.InspectedImage] = Operation("ask_engine", {_MEMBER: "member_engines:answer"}, "", *_IMAGE)
_IMAGE_ID = (Field("repository", text(512)), Field("id", text(128)))
IDENTIFY_IMAGE: Operation[images.InspectedImage] = Operation(
    "identify_image", {_NODE: "images.kept_images:identify"}, "", *_IMAGE_ID
)
_HOLDINGS = (Field("keys", array), Field("recount", flag, False))
CONTENT_HOLDINGS: Operation[images.ContentHoldingsReply] = Operation(
    "content_holdings", {_MEMBER: "images.content:holdings"}, "", *_HOLDINGS
)
CONTENT_TICKET: Operation[images.ContentTicketReply] = Operation(
    "content_ticket", {_MEMBER: "images.content:ticket"}, "", Field("key", text(512))
)

# Streams to containers, and one-off containers

_TICKET = (_SLOT, Field("kind", text(64)), Field("privileged", flag, False))
_TICKET_HANDLERS = {
    _DEPLOY: "containers.container_streams:request_ticket",
    _MEMBER: "containers.container_streams:offer",
}
CONTAINER_TICKET: Operation[containers.ContainerTicketReply] = Operation(
    "container_ticket", _TICKET_HANDLERS, f"{_POST}/streams", *_TICKET, traits=_NO_EVENT
)
_ROUTE_FILES, _SERVE_FILES = "containers.saved_files:SavedFiles.route", "containers.saved_files:SavedFiles.serve"
SNAPSHOT_FILES: Operation[common.Empty, containers.SavedFilesItem] = Operation(
    "snapshot_files",
    {_DEPLOY: _ROUTE_FILES, _MEMBER: _SERVE_FILES},
    f"{_POST}/snapshots/files",
    *(_SLOT, _ID),
    traits=_STREAMS | _NO_EVENT,
)
# A repository may also have the backups of another cluster, or of mounts that an admin has since taken away.
BACKUP_FILES: Operation[common.Empty, containers.SavedFilesItem] = Operation(
    "backup_files",
    {_ADMIN: _ROUTE_FILES, _MEMBER: _SERVE_FILES},
    f"{_POST}/backups/files",
    *(_SLOT, Field("id", text(64), None)),
    traits=_STREAMS | _NO_EVENT,
)
RUN: Operation[common.Empty, containers.RunItem] = Operation(
    "run",
    {_DEPLOY: "containers.one_offs:OneOffs.route", _MEMBER: "containers.one_offs:OneOffs.run"},
    f"{_POST}/run",
    *(_SERVICE, _ANY_INDEX, Field("command", array, None), Field("entrypoint", array, None)),
    *(Field("environment", mapping, None), Field("user", text(4096), None), Field("working_dir", text(4096), None)),
    *(
        Field("tty", flag, False),
        Field("stdin", flag, False),
        Field("detach", flag, False),
        _NEW_DATA,
        Field("spec", mapping, None),
        Field("node", text(64), None),
    ),
    traits=_STREAMS | _NO_EVENT,
)
RESOLVE_RUN: Operation[images.ResolveReply, images.ResolveItem] = Operation(
    "resolve_run",
    {_DEPLOY: "containers.one_offs:OneOffs.route", _MEMBER: "containers.one_offs:pin"},
    f"{_POST}/run/resolve",
    *(_SERVICE, _SPEC, *_ARTIFACTS),
    _NEW_DATA,
    traits=_STREAMS | _NO_EVENT,
)
_START_HANDLERS = {_DEPLOY: "containers.one_offs:start", _MEMBER: "containers.one_offs:OneOffs.start"}
START_RUN: Operation[common.Empty] = Operation(
    "start_run", _START_HANDLERS, f"{_POST}/run/start", _NODE_ID, _ID, traits=_NO_EVENT
)
_END_HANDLERS = {_DEPLOY: "containers.one_offs:end", _MEMBER: "containers.one_offs:OneOffs.end"}
END_RUN: Operation[containers.EndRunReply] = Operation(
    "end_run", _END_HANDLERS, f"{_POST}/run/end", Field("name", text(255))
)

# Moves of data

RELEASE: Operation[volumes.ReleaseReply] = Operation(
    "release",
    {_ADMIN: "volumes.release_data:unbind"},
    f"{_POST}/release",
    _SLOT,
    Field("to", text(64), ""),
    Field("empty", flag, False),
)
_ACCEPT = (_SLOT, Field("empty", flag, False))
ACCEPT: Operation[volumes.AcceptReply] = Operation(
    "accept", {_ADMIN: "volumes.accept:accept"}, f"{_POST}/accept", *_ACCEPT, Field("low_memory", flag, False)
)
ACCEPT_FINDINGS: Operation[volumes.AcceptReply] = Operation(
    "accept_findings", {_MEMBER: "volumes.accept:accept_findings"}, "", *_ACCEPT
)
MOVES: Operation[volumes.MovesReply] = Operation("moves", {_VIEW: "volumes.moves:moves"}, f"{_GET}/moves")
MOVE: Operation[volumes.MoveReply] = Operation(
    "move", {_DEPLOY: "volumes.moves:move"}, f"{_POST}/moves", _SLOT, _TO, _DRY_RUN
)
CANCEL_MOVE: Operation[volumes.MoveRow] = Operation(
    "cancel_move", {_DEPLOY: "volumes.moves:cancel"}, f"{_POST}/moves/cancel", _SLOT, _FORCE
)
BEGIN_MOVE: Operation[volumes.BeginMoveReply] = Operation(
    "begin_move", {_MEMBER: "volumes.moves:begin"}, "", _SLOT, _TO, _DRY_RUN
)
END_MOVE: Operation[volumes.MoveRow] = Operation("end_move", {_MEMBER: "volumes.moves:end"}, "", _SLOT, _FORCE)
MOVE_PROGRESS: Operation[volumes.MoveProgressReply] = Operation("move_progress", {_MEMBER: "volumes.moves:progress"})
DATA_CAPACITY: Operation[volumes.DataCapacityReply] = Operation("data_capacity", {_NODE: "volumes.moves:capacity"})
DATA_TICKET: Operation[volumes.DataTicketReply] = Operation(
    "data_ticket", {_MEMBER: "volumes.moves:ticket"}, "", Field("move", text(512)), Field("final", flag, False)
)

# Replicated data

_GROUP, _SNAPSHOT, _PREPARED = Field("group", text(512)), (_SLOT, _ID, _DRY_RUN), Field("reply", mapping, {})
REPLICATION: Operation[replication.ReplicationReply] = Operation(
    "replication", {_VIEW: "replication.promote:replication"}, f"{_GET}/replication"
)
GROUP_REPORTS: Operation[replication.GroupReportsReply] = Operation(
    "group_reports", {_MEMBER: "replication.survey:report_groups"}
)
PROMOTE: Operation[replication.PromoteReply] = Operation(
    "promote", {_ADMIN: "replication.promote:promote"}, f"{_POST}/promote", _SLOT, _TO, _FORCE, _DRY_RUN
)
_PROMOTION = (_GROUP, _FORCE, Field("term", array), Field("plan", mapping))
BEGIN_PROMOTION: Operation[replication.PromoteReply] = Operation(
    "begin_promotion", {_MEMBER: "replication.promote:begin"}, "", *_PROMOTION
)
SNAPSHOTS: Operation[replication.SnapshotsReply] = Operation(
    "snapshots", {_VIEW: "replication.snapshots:snapshots"}, f"{_GET}/snapshots", _SLOT
)
RESTORE_SNAPSHOT: Operation[replication.RestoreSnapshotReply] = Operation(
    "restore_snapshot",
    {_ADMIN: "replication.snapshots:restore"},
    f"{_POST}/snapshots/restore",
    *_SNAPSHOT,
    _SECRETS,
    _NEW_DATA,
)
REMOVE_SNAPSHOT: Operation[replication.RemoveSnapshotReply] = Operation(
    "remove_snapshot", {_ADMIN: "replication.snapshots:remove"}, f"{_POST}/snapshots/remove", *_SNAPSHOT
)
_SOURCE = (_GROUP, _PREPARED, Field("source", text(512)))
BEGIN_SNAPSHOT_RESTORE: Operation[replication.RestoreSnapshotReply] = Operation(
    "begin_snapshot_restore", {_MEMBER: "replication.snapshots:go_back"}, "", *_SOURCE
)
DELETE_SNAPSHOT: Operation[replication.RemoveSnapshotReply] = Operation(
    "delete_snapshot", {_MEMBER: "replication.snapshots:delete"}, "", _GROUP, _PREPARED
)
_WANTED = (_GROUP, Field("name", text(512)), Field("held", array))
SNAPSHOT_TICKET: Operation[replication.SnapshotTicketReply] = Operation(
    "snapshot_ticket", {_MEMBER: "images.content:snapshot_ticket"}, "", *_WANTED
)
# A removed application has no members and no grants, so these are commands for the cluster, and take no ``app``.
_REMOVED = Field("application", text(255))
EXPORT_DATA: Operation[replication.ExportDataReply, common.Progress] = Operation(
    "export_data",
    {_CLUSTER_ADMIN: "replication.export_data:export_data"},
    "POST /v1/export-data",
    *(_REMOVED, Field("from", strings, None)),
    traits=_STREAMS | _MAY_BE_NEW,
)
REPORT_LEFT_DATA: Operation[replication.ReportLeftDataReply] = Operation(
    "report_left_data", {_NODE: "replication.export_host:report"}, "", _ID
)
EXPORT_LEFT_DATA: Operation[replication.ExportLeftDataReply, common.Empty] = Operation(
    "export_left_data",
    {_NODE: "replication.export_host:export"},
    "",
    *(_REMOVED, Field("groups", mapping), Field("claim", array), Field("kept", strings, None)),
    traits=_UNINTERRUPTIBLE,
)
END_LEFT_GROUPS: Operation[common.Empty] = Operation(
    "end_left_groups", {_NODE: "replication.export_host:learn_ends"}, "", _ID, Field("records", mapping)
)

# Drills

_DRILL_HANDLERS = {_ADMIN: "drills.operation:route", _MEMBER: "drills.operation:run"}
_DRILL = (
    *(Field("checks", array, None), Field("keep", flag, False)),
    Field("timeout_s", seconds(days_max=7), DRILL_TIMEOUT_S),
)
DRILL: Operation[drills.DrillReply, backups.JobStep] = Operation(
    "drill", _DRILL_HANDLERS, f"{_POST}/drill", Field("backup", text(64), None), *_DRILL, traits=_STREAMS
)
DRILL_SNAPSHOT: Operation[drills.DrillReply, backups.JobStep] = Operation(
    "drill_snapshot", _DRILL_HANDLERS, f"{_POST}/snapshots/drill", _ID, *_DRILL, traits=_STREAMS
)
RUN_CHECK: Operation[drills.RunCheckReply] = Operation(
    "run_check", {_MEMBER: "drills.checks:run"}, "", _SLOT, Field("command", strings)
)

# Backups

_REPOSITORY, _READS = (
    (Field("repository", text(4096), None), Field("secret", lines(65_536), None)),
    _STREAMS | _MAY_BE_NEW,
)
BACKUP: Operation[backups.BackupReply, backups.JobStep] = Operation(
    "backup", {_DEPLOY: "backups.backups:backup"}, f"{_POST}/backup", traits=_STREAMS
)
BACKUPS: Operation[backups.BackupsReply, backups.JobStep] = Operation(
    "backups",
    {_VIEW | _CLUSTER_ADMIN: "backups.backups:Repositories.backups"},
    f"{_POST}/backups/list",
    *_REPOSITORY,
    traits=_READS,
)
_CHOICE = (*_REPOSITORY, Field("id", text(64), None))
READ_BACKUP: Operation[backups.ReadBackupReply, backups.JobStep] = Operation(
    "read_backup",
    {_ADMIN | _CLUSTER_ADMIN: "backups.backups:Repositories.read"},
    f"{_POST}/backups/read",
    *_CHOICE,
    traits=_READS,
)
_RESTORE = (_SPEC, Field("content", text(64), None), _SECRETS, _REPLACE, _NEW_DATA, _DRY_RUN, _CREDENTIAL)
RESTORE: Operation[deploy.DeployReply, backups.JobStep] = Operation(
    "restore",
    {_ADMIN | _CLUSTER_ADMIN: "backups.backups:Repositories.restore"},
    "POST /v1/restore",
    *_RESTORE,
    traits=_READS,
)
RUN_BACKUP: Operation[backups.RunBackupReply] = Operation("run_backup", {_MEMBER: "backups.backup_members:run_backup"})
BACKUP_SLOTS: Operation[backups.BackupSlotsReply] = Operation(
    "backup_slots", {_MEMBER: "backups.backup_members:save_slots"}
)
LOCK_REPOSITORY_CREATION: Operation[backups.LockRepositoryCreationReply] = Operation(
    "lock_repository_creation", {_NODE: "backups.backup_members:Locks.lock_creation"}
)
