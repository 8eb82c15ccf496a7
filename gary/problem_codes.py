"""The codes of a deployment's problems, other than the faults of hosts. They are in JSON output and in metrics."""

from enum import StrEnum


class ProblemCode(StrEnum):
    UNREACHABLE = "unreachable"
    PORT_CLOSED = "port_closed"
    RUN_OVERDUE = "run_overdue"
    DATA_NOT_SERVED = "data_not_served"
    NODE_NOT_RESPONDING = "node_not_responding"
    REPLICA_FAILING = "replica_failing"


ROUTINE = (ProblemCode.NODE_NOT_RESPONDING, ProblemCode.REPLICA_FAILING)
"""Failures that are logged as ``member`` and ``promise`` events, and that ``gary doctor`` only warns about."""
