"""The types that the replies of several subjects use."""

from typing import TYPE_CHECKING, Any, NotRequired, TypedDict, final

Fields = dict[str, Any]
"""A value that has its own decoder, such as a spec, a stored record or the fields of a dataclass."""

# mypy drops the members of a union that have all fields of an open one. Python 3.11 has no closed types.
if TYPE_CHECKING:
    import typing_extensions

    class Empty(typing_extensions.TypedDict, closed=True):
        pass

    class Progress(typing_extensions.TypedDict, closed=True):
        message: str
else:

    class Empty(TypedDict):
        pass

    class Progress(TypedDict):
        message: str


@final
class Gap(TypedDict):
    """Any stream may have these. An empty one says that the command has begun. ``lost`` counts dropped items."""

    lost: NotRequired[int]
