"""The operations that have an HTTP route."""

from gary.operations import OPERATIONS

ROUTES = tuple(operation for operation in OPERATIONS.values() if operation.path)
