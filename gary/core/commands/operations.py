"""The operations that each kind of caller may run. Each entry loads and returns the handler of its operation."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from gary.core.commands.handlers import ClusterOperation, DeploymentOperation, Handlers

ClusterTable = Mapping[str, Callable[[Handlers], ClusterOperation]]
DeploymentTable = Mapping[str, Callable[[Handlers], DeploymentOperation]]

FOR_SOCKET: ClusterTable = {
    "version": lambda load: load.nodes.version,
    "nodes": lambda load: load.nodes.nodes,
    "join": lambda load: load.join.join,
    "leave": lambda load: load.leave.leave,
    "drain": lambda load: load.drain.drain,
    "undrain": lambda load: load.drain.undrain,
    "trust": lambda load: load.trust.trust,
    "invite": lambda load: load.trust.invite,
    "invitations": lambda load: load.trust.invitations,
    "revoke": lambda load: load.trust.revoke,
    "plan_expulsion": lambda load: load.trust.plan_expulsion,
    "expel": lambda load: load.trust.expel,
    "rotate": lambda load: load.trust.rotate,
    "admit": lambda load: load.trust.admit,
    "upgrade": lambda load: load.upgrade.upgrade,
    "finish": lambda load: load.upgrade.finish,
    "doctor": lambda load: load.doctor,
    "ps": lambda load: load.status.ps,
    "volumes": lambda load: load.volumes.volumes,
    "remove_volume": lambda load: load.volumes.remove,
    "holders": lambda load: load.lookup.holders,
    "resolve": lambda load: load.resolve.resolve,
    "deploy": lambda load: load.secrets.deploy,
    "backups": lambda load: load.backups.local,
    "read_backup": lambda load: load.backups.local,
    "restore": lambda load: load.backups.local,
    "host_stats": lambda load: load.stats.host_stats,
}
"""For a client of this node's API socket. This node does not have to store a deployment that they name."""

ON_DEPLOYMENTS: DeploymentTable = {
    "status": lambda load: load.status.status,
    "promises": lambda load: load.status.promises,
    "endpoints": lambda load: load.status.endpoints,
    "placement": lambda load: load.placement_facts,
    "scale": lambda load: load.deployments.scale,
    "restart": lambda load: load.deployments.restart,
    "rebalance": lambda load: load.rebalance.rebalance,
    "release": lambda load: load.data.release,
    "remove": lambda load: load.secrets.remove,
    "secret": lambda load: load.secrets.secret,
    "network": lambda load: load.deployments.network,
    "grant": lambda load: load.operators.grant,
    "logs": lambda load: load.logs.logs,
    "container_ticket": lambda load: load.request_ticket,
    "events": lambda load: load.events.of_deployment,
    "history": lambda load: load.history.history,
    "rollback": lambda load: load.history.rollback,
    "stop": lambda load: load.stops.stop,
    "start": lambda load: load.stops.start,
    "move": lambda load: load.moves.move,
    "cancel_move": lambda load: load.moves.cancel,
    "moves": lambda load: load.moves.moves,
    "promote": lambda load: load.promote.promote,
    "replication": lambda load: load.promote.replication,
    "snapshots": lambda load: load.snapshots.snapshots,
    "remove_snapshot": lambda load: load.snapshots.remove,
    "restore_snapshot": lambda load: load.snapshots.restore,
    "backup": lambda load: load.backups.backup,
    "stats": lambda load: load.stats.stats,
    "run": lambda load: load.one_offs.route,
    "resolve_run": lambda load: load.one_offs.route,
    "start_run": lambda load: load.one_offs.start,
}
"""For a client of this node's API socket, about a deployment that this node stores."""

SIGNED_ON_DEPLOYMENTS: DeploymentTable = {
    **ON_DEPLOYMENTS,
    "resolve": lambda load: load.resolve.ordered,
    "deploy": lambda load: load.secrets.update,
    "backups": lambda load: load.backups.backups,
    "read_backup": lambda load: load.backups.read,
    "restore": lambda load: load.backups.restore,
    "previous_logs": lambda load: load.previous_logs.of_all,
    "filtered_logs": lambda load: load.logs.logs,
    "hello": lambda load: load.operators.hello,
    "summary": lambda load: load.status.summary,
    "staying": lambda load: load.drain.staying,
}
"""For an operator of the deployment."""

SIGNED_ON_CLUSTER: ClusterTable = {
    "expel": lambda load: load.trust.expel,
    "rotate": lambda load: load.trust.rotate,
    "admit": lambda load: load.trust.admit,
    "drain": lambda load: load.drain.drain,
    "undrain": lambda load: load.drain.undrain,
}
"""For an operator of the cluster."""

FOR_ANY_NODE: ClusterTable = {
    "version": lambda load: load.nodes.version,
    "clock": lambda load: load.doctor_requests.clock,
    "dial_back": lambda load: load.doctor_requests.dial_back,
    "drain_node": lambda load: load.drain.requested,
    "check_replication": lambda load: load.answer_check,
    "check_addresses": lambda load: load.answer_address_check,
    "lock_repository_creation": lambda load: load.lock_creation,
    "search_paths": lambda load: load.answer_search,
    "local_events": lambda load: load.events.local_events,
    "data_capacity": lambda load: load.moves.capacity,
    "local_host_stats": lambda load: load.stats.local_host_stats,
}
"""For any other node of the cluster."""

FOR_MEMBERS: DeploymentTable = {
    "ask_engine": lambda load: load.engines.answer,
    "report": lambda load: load.status.report,
    "measure_data": lambda load: load.answer_measurement,
    "offer_slots": lambda load: load.rebalance.offer_slots,
    "local_logs": lambda load: load.logs.local_logs,
    "local_filtered_logs": lambda load: load.logs.local_logs,
    "local_filtered_previous_logs": lambda load: load.previous_logs.of_this_node,
    "local_previous_logs": lambda load: load.previous_logs.of_this_node,
    "content_holdings": lambda load: load.content.holdings,
    "content_ticket": lambda load: load.content.ticket,
    "container_ticket": lambda load: load.offer_to_member,
    "snapshot_ticket": lambda load: load.offer_snapshot,
    "begin_move": lambda load: load.moves.begin,
    "end_move": lambda load: load.moves.end,
    "move_progress": lambda load: load.moves.progress,
    "data_ticket": lambda load: load.moves.ticket,
    "begin_promotion": lambda load: load.promote.begin,
    "group_reports": lambda load: load.report_groups,
    "begin_snapshot_restore": lambda load: load.snapshots.begin_restore,
    "delete_snapshot": lambda load: load.snapshots.delete,
    "run_backup": lambda load: load.backups.run_backup,
    "backup_slots": lambda load: load.backups.save_slots,
    "local_stats": lambda load: load.stats.local_stats,
    "run": lambda load: load.one_offs.run,
    "resolve_run": lambda load: load.one_offs.pin,
    "start_run": lambda load: load.one_offs.start_here,
}
"""For the other members of the deployment."""
