"""The top-level ``x-gary.replicate``, for services whose Compose keys show no data.

Only the agent can find the data in such a service's image or in a system path, so ``Service.data_defaults`` carries the
settings to it.
"""

from __future__ import annotations

from gary.spec.model import Service


def replicates_by_default(service: Service) -> bool:
    """Whether the service is replicated if it turns out to have data."""
    return service.data_defaults is not None and service.data_defaults.replicate is not None


def mentions_replication(service: Service) -> bool:
    """Whether the service has any setting that a deploy must complete or carry over."""
    return bool(service.replicate or service.include_data or service.data_defaults)
