"""The operations that have an HTTP route."""

from gary.protocol.operations import OPERATIONS

ROUTES = tuple(operation for operation in OPERATIONS.values() if operation.path)
