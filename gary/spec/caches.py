"""Tell a service whose file lets it lose its data from one that has ``partition: heal`` only by default."""

from __future__ import annotations

from dataclasses import replace

from gary.spec.host_data import sources
from gary.spec.model import Mode, Partition, Service


def has_only_anonymous_data(service: Service) -> bool:
    """Whether anonymous volumes, if the service has any, are its only data, and neither replicated nor a cache."""
    is_plain = service.mode is Mode.REPLICATED and service.replicate is None and not sources(service)
    return is_plain and not service.is_heal_explicit


def leaves_anonymous_data(service: Service) -> bool:
    """Whether only the default lets the service start elsewhere without its anonymous volumes."""
    return service.partition is Partition.HEAL and has_only_anonymous_data(service)


def is_cache(service: Service) -> bool:
    """Whether the file lets the service start on another host without what it has written."""
    is_healing = service.mode is Mode.REPLICATED and service.partition is Partition.HEAL and service.replicate is None
    return is_healing and not has_only_anonymous_data(service)


def as_cache(service: Service) -> Service:
    return replace(service, is_heal_explicit=True)
