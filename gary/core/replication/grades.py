"""The grades of ``suitability``, as replication imports them."""

from gary.core.deployments.scheduling.grades import Fitness, Grade

__all__ = ["Fitness", "Grade"]
