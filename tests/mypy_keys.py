"""A mypy plugin that rejects ``reply.get("key")`` and ``"key" in reply`` if the ``TypedDict`` has no such key.

mypy alone accepts both, so the readers of a renamed field would silently find nothing.
"""

from __future__ import annotations

from collections.abc import Callable

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.nodes import CallExpr, ComparisonExpr, Expression, MemberExpr, StrExpr
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import typed_dict_get_callback
from mypy.types import NoneType, Type, TypedDictType, flatten_nested_unions, get_proper_types


class KnownKeys(Plugin):
    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        if fullname == "typing.Mapping.get":
            return _check_get
        # After an error in __contains__, mypy tries __iter__, and reports only the errors of that.
        return _check_in if fullname in ("typing.Mapping.__contains__", "typing.Iterable.__iter__") else None


def _check_get(call: MethodContext) -> Type:
    match call.context:
        case CallExpr(callee=MemberExpr(expr=reply), args=[StrExpr(value=key), *_]) if _lacks(call, reply, key):
            return call.arg_types[1][0] if call.arg_types[1:] else NoneType()
    return typed_dict_get_callback(call)


def _check_in(call: MethodContext) -> Type:
    match call.context:
        case ComparisonExpr(operators=["in" | "not in"], operands=[StrExpr(value=key), reply]):
            _lacks(call, reply, key)
    return call.default_return_type


def _lacks(call: MethodContext, reply: Expression, key: str) -> bool:
    """Whether this member of the type of ``reply`` lacks ``key``. Report an error if all members of a union do."""
    if not isinstance(call.type, TypedDictType) or key in call.type.items:
        return False
    members = get_proper_types(flatten_nested_unions([call.api.get_expression_type(reply)]))
    if all(isinstance(member, TypedDictType) and key not in member.items for member in members):
        call.api.fail(f'TypedDict has no key "{key}"', call.context, code=TYPEDDICT_ITEM)
    return True


def plugin(version: str) -> type[Plugin]:
    return KnownKeys
