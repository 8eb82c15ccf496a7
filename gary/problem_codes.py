"""The codes of a deployment's problems, other than the faults of hosts. They are in JSON output and in metrics."""

from enum import StrEnum


class ProblemCode(StrEnum):
    UNREACHABLE = "unreachable"
    PORT_CLOSED = "port_closed"
    RUN_OVERDUE = "run_overdue"
    DATA_NOT_SERVED = "data_not_served"
    ADDRESS_FAILING = "address_failing"
    ADDRESS_NOT_HELD = "address_not_held"
    NODE_NOT_RESPONDING = "node_not_responding"
    REPLICA_FAILING = "replica_failing"
    REPLICA_NOT_HEALTHY = "replica_not_healthy"


ROUTINE = (
    ProblemCode.NODE_NOT_RESPONDING,
    ProblemCode.REPLICA_FAILING,
    ProblemCode.REPLICA_NOT_HEALTHY,
    ProblemCode.ADDRESS_NOT_HELD,
)
"""Failures that are logged as ``member``, ``promise`` and ``address`` events, and that ``gary doctor`` only warns
about.
"""
