"""How many examples Hypothesis tries."""

from hypothesis import settings

EXAMPLES = 60
"""The default number of examples for each property."""


def examples(count: int) -> int:
    """Return ``count``, scaled down by the same factor as the active Hypothesis profile scales ``EXAMPLES``."""
    return count * settings().max_examples // EXAMPLES
