"""The types that the replies of several subjects use."""

from typing import Any, NotRequired, TypedDict, final

Fields = dict[str, Any]
"""A value that has its own decoder, such as a spec, a stored record or the fields of a dataclass."""


@final
class Empty(TypedDict):
    pass


@final
class Progress(TypedDict):
    message: str


@final
class Gap(TypedDict):
    """Any stream may have these. An empty one says that the command has begun. ``lost`` counts dropped items."""

    lost: NotRequired[int]
