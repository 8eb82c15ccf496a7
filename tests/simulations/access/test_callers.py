"""Who may run which operation. The lists repeat the table on purpose, so that a change of a permission is noticed."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode

import pytest

from gary.core.access.trust.envelope import sign_command
from gary.core.access.trust.keys import KeyPair
from gary.model.errors import CommandError, error_in
from gary.model.roles import Role
from gary.protocol.operations import OPERATIONS
from tests.simulations.support import app, asked, cluster_of, long, settled

_VIEW = """
    actions backups endpoints events history config
    timeline logs moves past_usage placement promises replication snapshots stats status
"""
_DEPLOY = f"""
    {_VIEW} backup cancel_move container_ticket deploy end_run move network rebalance resolve resolve_run restart
    left_edits rollback run scale secret snapshot_files start start_run stop
"""
_ADMIN = (
    f"{_DEPLOY} accept drill drill_snapshot grant grant_role promote read_backup release remove remove_snapshot "
    "restore restore_snapshot backup_files purge"
)
_SIGNED = "hello staying summary"
_CLUSTER = "admit drain expel plan_expulsion rotate undrain"
_NOTIFY = "add_receiver receivers remove_receiver test_receivers"
_CLUSTER_ADMIN = (
    f"{_CLUSTER} {_NOTIFY} backups deploy events export_data grant_cluster read_backup resolve restore trust revoke_key"
    " grant_pattern purge"
)
_NO_KEY = "holders host_stats nodes past_host_usage ps relay version"
_NODES = """
    check_addresses check_replication clock data_capacity dial_back drain_node identify_image local_events
    local_host_stats layer_files lock_repository_creation order survey share_notices version
    check_grant check_needs earlier_images end_left_groups export_left_data report_left_data share_losses
    search_network search_domains count_previews list_own_data purge_host kept_state
    local_past_host_usage
"""
PERMITTED = {
    "socket": f"""
        {_ADMIN} {_CLUSTER_ADMIN} {_NO_KEY} doctor finish invitations invite join leave remove_volume revoke upgrade
        volumes export_ca import_ca inspect_images
    """,
    "key socket": _NO_KEY,
    "operator": f"{_ADMIN} {_SIGNED}",
    "view": f"{_VIEW} {_SIGNED}",
    "deploy": f"{_DEPLOY} {_SIGNED}",
    "admin": f"{_ADMIN} {_SIGNED}",
    "view for the cluster": "events trust",
    "deploy for the cluster": "deploy events resolve trust",
    "admin for the cluster": _CLUSTER_ADMIN,
    "cluster operator": _CLUSTER,
    "unknown key": "",
    "unknown key for the cluster": "",
    "other node": _NODES,
    "member": f"""
        backup_files drill drill_snapshot run_check snapshot_files
        {_NODES} ask_engine backup_slots begin_move begin_promotion begin_snapshot_restore container_ticket
        content_holdings content_ticket data_ticket delete_snapshot end_move end_run group_reports
        local_logs local_previous_logs local_stats measure_data move_progress offer_slots
        measure_live report resolve_run run run_backup snapshot_ticket start_run accept_findings
        inspect_upload list_upload local_past_usage find_clients
    """,
}
ROLES = [str(role) for role in Role]
_REFUSAL = re.compile(
    "unknown operation|may not request|only members of the deployment|is not authorized for|key socket"
)


class Scene:
    """``target`` and ``member`` run ``shop``. ``other`` has joined later, and relays the signed commands."""

    def __init__(self, caller):
        self.cluster = cluster = cluster_of(3, 1)
        self.target, self.member, self.other = cluster.hosts
        cluster.answer(self.other, "drain", {})
        settled(cluster, app(2, resilience=2))
        self.admin, self.unknown = KeyPair(b"a" * 32), KeyPair(b"u" * 32)
        cluster.answer(self.target, "admit", {"key": self.admin.public.hex()})
        assert not self.other.agent.deployments
        (self.id,) = self.member.agent.deployments
        self.limited, (role, *wide) = KeyPair(b"l" * 32), caller.split()
        if role in ROLES:
            credential = cluster.operator(self.target, self.limited).credential("" if wide else "shop")
            terms = {"operator": credential, "role": role, "expires_s": 86_400}
            cluster.answer(
                self.target, *(("grant_cluster", terms) if wide else ("grant_role", {**terms, "app": "shop"}))
            )

    def error(self, caller, name):
        """Send the operation with none of its own arguments, and return its error or None."""
        try:
            match caller:
                case "socket":
                    list(asked(self.cluster, self.target, name, {"app": "shop", "timeout_s": 1, "expected": []}))
                case "key socket":
                    list(asked(self.cluster, self.target, name, {"app": "shop", "timeout_s": 1}, key_socket=True))
                case _ if caller.split()[0] in ROLES:
                    return self._sign(self.limited, "" if "cluster" in caller else self.id, name)
                case "member" | "other node":
                    return self._request(self.member if caller == "member" else self.other, name)
                case "operator" | "unknown key":
                    return self._sign(
                        self.cluster.operator_key if caller == "operator" else self.unknown, self.id, name
                    )
                case _:
                    return self._sign(self.admin if caller == "cluster operator" else self.unknown, "", name)
        except CommandError as error:
            return error
        return None

    def _request(self, host, name):
        results = []

        def ask(agent, now):
            heard, arguments = lambda item, last: results.append(None), {"deployment": self.id}
            agent.here.requests.ask(
                self.target.node, name, arguments, now, timeout_s=20.0, heard=heard, failed=results.append
            )
            return agent.here.take_effects()

        self.cluster.act(host, ask)
        assert self.cluster.run_until(lambda: bool(results), 15.0), f"{name} was not answered"
        return results[0]

    def _sign(self, key, deployment, name):
        node, known = self.target.node, self.other.agent.here.cluster
        command = sign_command(
            key,
            known.profile(node).key,
            deployment=deployment,
            node=node,
            boot_epoch=known.alive[node],
            at_s=self.target.wall_offset_s + self.cluster.clock.now,
            operation=name,
            arguments={"timeout_s": 1, "expected": []},
            entropy=self.cluster.rng.randbytes,
        )
        relayed = {"node": node, "envelope": b64encode(command.envelope).decode(), "timeout_s": 25.0}
        items = [command.open(b64decode(each["sealed"])) for each in asked(self.cluster, self.other, "relay", relayed)]
        return error_in(items[-1].content)


def test_every_role_is_tried_and_every_operation_has_a_caller():
    assert {*ROLES, *(f"{role} for the cluster" for role in ROLES)} <= set(PERMITTED)
    assert set(" ".join(PERMITTED.values()).split()) == set(OPERATIONS)


@pytest.mark.parametrize("caller", [each if each in ("member", "viewer") else long(each) for each in PERMITTED])
def test_a_caller_may_run_exactly_its_operations(caller):
    scene, accepted, last = Scene(caller), set(), "leave" if caller == "socket" else "remove"
    for name in sorted([*OPERATIONS, "none"], key=lambda name: (name == last, name)):
        error = scene.error(caller, name)
        if error is None or not _REFUSAL.search(error.message):
            accepted.add(name)
    assert accepted == set(PERMITTED[caller].split())
