"""A rule counts as limited to some hosts only if no request for another host can match it."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.spec.domains import domains_in
from gary.spec.traefik_rules import hosts_of

RULES = [
    ("Host(`a.io`)", {"a.io"}),
    ('host ( "A.io" )', {"a.io"}),
    ("HostSNI(`a.io`) && ALPN(`h2`)", {"a.io"}),
    ("Host(`a.io`, `b.io`)", {"a.io", "b.io"}),
    ("Host(`a.io`) || Host(`b.io`) && Path(`/`)", {"a.io", "b.io"}),
    ("Host(`a.io`) && (Path(`/a`) || !Path(`/b`))", {"a.io"}),
    (r'PathRegexp("\\d\"") && Host(`a.io`)', {"a.io"}),
    ("Host(`a.io`) && Path(`/a`) || Path(`/b`)", None),
    ("!Host(`a.io`)", None),
    ("!(Host(`a.io`) && Path(`/`))", None),
    ("HostRegexp(`a.io`)", None),
    ("Header(`X`, `Host(a.io)`)", None),
    ('Path("Host(`a.io`)")', None),
    ("Path(`/`) /* && Host(`a.io`) */", None),
    ("Path(`/`) // && Host(`a.io`)", None),
    (r'Host("\x62.io")', None),
    ("Host(`a.io`) | Path(`/`)", None),
    ("Host(`a.io`", None),
    ("", None),
    ("(" * 5000 + "Host(`a.io`)" + ")" * 5000, None),
]


@pytest.mark.parametrize(("rule", "hosts"), RULES, ids=range(len(RULES)))
def test_the_hosts_of_a_rule(rule, hosts):
    assert hosts_of(rule) == hosts
    assert (hosts or set()) <= domains_in([("traefik.http.routers.a.rule", rule)])


def _combined(rules):
    return st.one_of(
        st.builds("({})".format, rules),
        st.builds("!({})".format, rules),
        st.builds("{} && {}".format, rules, rules),
        st.builds("{} || {}".format, rules, rules),
    )


def _matches(rule, host, path):
    """Python's operators have the same precedence as Go's."""
    text = rule.replace("`", "'").replace("&&", "and").replace("||", "or").replace("!", "not ")
    return eval(text, {"Host": host.__eq__, "Path": path.__eq__})


@given(st.recursive(st.sampled_from(["Host(`a`)", "Host(`b`)", "Path(`/a`)", "Path(`/b`)"]), _combined, max_leaves=8))
def test_no_request_for_another_host_matches(rule):
    hosts = hosts_of(rule)
    matched = {host for host, path in itertools.product("abc", ["/a", "/b", "/c"]) if _matches(rule, host, path)}
    assert hosts is None or matched <= hosts


@given(st.text('Host(`"a)&|!,\\ \n'))
def test_any_text_is_read(rule):
    assert hosts_of(rule) != frozenset()
