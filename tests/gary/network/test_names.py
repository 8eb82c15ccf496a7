"""What containers hear of names, whatever they ask."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address

import pytest
from dnslib import EDNS0, QTYPE, RCODE, DNSHeader, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from gary.network.base import SEARCH_DOMAIN, Client
from gary.network.dns.forwarder import nameservers
from gary.network.dns.messages import QUERY_SIZE_BYTES_MAX, BadQuery, Query
from gary.network.dns.resolver import Names
from gary.network.dns.supervisor import table
from gary.network.testing import BLOG, SHOP, container, network

MANY = tuple(str(IPv4Address("10.130.17.0") + number) for number in range(40))
NAMES = (("db", (container(SHOP, 1, 1), container(SHOP, 2))), ("db.1", (container(SHOP, 2),)), ("many", MANY))
ASKER = container(SHOP, 1)
CLOSED = container(BLOG, 1)
"""In an internal network alone."""
BOTH = container(BLOG, 1, 1)
SEALED = container(BLOG, 1, 2)
"""In an internal network alone, with one DNS server in that network and one outside."""
BOTH_IN_SHOP = container(SHOP, 1, 2)
OWN_NAMES = (("mail.example.com", (CLOSED,)), ("self", (BOTH_IN_SHOP, ASKER)), ("db.1", ()), ("link", (ASKER, CLOSED)))
KNOWN = Names(
    table(
        [
            replace(
                network(SHOP, 1),
                names=NAMES,
                clients=(Client(BOTH_IN_SHOP, OWN_NAMES, (network(BLOG, 1).id,)),),
                hosts=((container(SHOP, 2), "shop-db-1.shop_default"), (container(SHOP, 3), "x" * 64)),
            ),
            replace(
                network(BLOG, 1),
                is_internal=True,
                clients=(
                    Client(BOTH, OWN_NAMES, (network(SHOP, 1).id,), ("192.0.2.53",)),
                    Client(SEALED, resolvers=("192.0.2.53", CLOSED)),
                ),
            ),
        ]
    )
)


def decide(question: DNSRecord, asker: str, *, is_tcp: bool = False) -> DNSRecord | list[str]:
    """The response, or the servers that the question is forwarded to."""
    answer = KNOWN.answer(Query(bytes(question.pack()), is_tcp=is_tcp), asker)
    return answer if isinstance(answer, list) else DNSRecord.parse(answer)


def ask(name: str, kind: str = "A", asker: str = ASKER) -> DNSRecord | None:
    answer = decide(DNSRecord.question(name, kind), asker)
    return None if isinstance(answer, list) else answer


def first_addresses(name: str, asker: str) -> set[str]:
    questions = (DNSRecord(DNSHeader(id=number), q=DNSRecord.question(name).q) for number in range(1, 7))
    return {str(decide(question, asker).rr[0].rdata) for question in questions}


@pytest.mark.parametrize("name", ["db", "DB", "db.", f"db.{SEARCH_DOMAIN}"])
def test_a_known_name_has_its_addresses_for_a_second(name: str) -> None:
    answer = ask(name)
    assert answer is not None
    assert {str(record.rdata) for record in answer.rr} == set(dict(NAMES)["db"])
    assert {record.ttl for record in answer.rr} == {1}


def test_each_address_comes_first_now_and_then() -> None:
    assert first_addresses("db", ASKER) == set(dict(NAMES)["db"])
    assert first_addresses("link", BOTH) == {ASKER, CLOSED}


def test_the_askers_own_address_always_comes_first_whichever_of_its_networks_it_asks_from() -> None:
    assert first_addresses("db", container(SHOP, 1, 1)) == {container(SHOP, 1, 1)}
    assert first_addresses("self", BOTH_IN_SHOP) == first_addresses("self", BOTH) == {BOTH_IN_SHOP}


def test_a_containers_address_has_a_name_for_those_in_its_network() -> None:
    def reverse(address: str, asker: str) -> tuple[int, list[str]]:
        answer = ask(IPv4Address(address).reverse_pointer, "PTR", asker)
        assert answer is not None
        return answer.header.rcode, [str(record.rdata) for record in answer.rr]

    named = RCODE.NOERROR, ["shop-db-1.shop_default."]
    assert reverse(container(SHOP, 2), ASKER) == reverse(container(SHOP, 2), BOTH) == named
    assert reverse(container(SHOP, 2), CLOSED) == (RCODE.NXDOMAIN, [])
    assert reverse(container(SHOP, 3), ASKER) == (RCODE.NXDOMAIN, []), "its name is too long for DNS"


@pytest.mark.parametrize(
    ("name", "kind", "asker", "code"),
    [
        ("db", "AAAA", ASKER, RCODE.NOERROR),
        ("db", "MX", ASKER, RCODE.NOERROR),
        ("db.1", "A", BOTH, RCODE.NOERROR),
        (SEARCH_DOMAIN, "A", ASKER, RCODE.NXDOMAIN),
        (f"nothing.{SEARCH_DOMAIN}", "AAAA", ASKER, RCODE.NXDOMAIN),
        ("18.16.130.10.in-addr.arpa", "PTR", ASKER, RCODE.NXDOMAIN),
        ("db", "A", CLOSED, RCODE.NXDOMAIN),
        ("example.com", "A", CLOSED, RCODE.NXDOMAIN),
    ],
)
def test_what_is_not_there_is_answered_at_once(name: str, kind: str, asker: str, code: int) -> None:
    answer = ask(name, kind, asker)
    assert answer is not None
    assert (answer.header.rcode, answer.rr) == (code, [])


@pytest.mark.parametrize(
    "name", ["example.com", "1.1.1.1.in-addr.arpa", "db.example.com", "nas", ".", "x.in-addr.arpa"]
)
def test_other_names_are_for_others(name: str) -> None:
    assert ask(name) is None


def test_who_is_in_an_open_network_too_may_ask_outside_and_is_answered_by_its_own_resolvers() -> None:
    assert decide(DNSRecord.question("example.com"), BOTH) == ["192.0.2.53"]
    assert decide(DNSRecord.question("example.com"), ASKER) == []


def test_an_internal_network_forwards_only_to_servers_within_it() -> None:
    assert decide(DNSRecord.question("example.com"), SEALED) == [CLOSED]


@pytest.mark.parametrize("name", ["18.16.130.10.in-addr.arpa", "18.32.130.10.in-addr.arpa"])
def test_nobody_outside_hears_of_any_network_that_the_asker_is_in(name: str) -> None:
    answer = ask(name, "PTR", asker=BOTH)
    assert answer is not None
    assert answer.header.rcode == RCODE.NXDOMAIN


def test_a_containers_own_name_may_be_one_that_others_know_otherwise() -> None:
    answer = ask("mail.example.com", asker=BOTH)
    assert answer is not None
    assert [str(record.rdata) for record in answer.rr] == [CLOSED]
    assert ask("mail.example.com") is None


@pytest.mark.parametrize(
    ("edns_size", "is_tcp", "count"),
    [(0, False, 30), (100, False, 29), (600, False, 35), (1232, False, 40), (0, True, 40)],
)
def test_an_answer_has_the_records_that_fit_and_says_if_there_are_more(
    edns_size: int, is_tcp: bool, count: int
) -> None:
    question = DNSRecord.question("many")
    if edns_size:
        question.add_ar(EDNS0(udp_len=edns_size))
    answer = decide(question, ASKER, is_tcp=is_tcp)
    assert (len(answer.rr), answer.header.tc, str(answer.q.qname)) == (count, count < len(MANY), "many.")
    assert [record.rtype for record in answer.ar] == ([QTYPE.OPT] if edns_size else [])


def test_who_is_in_no_network_is_refused() -> None:
    with pytest.raises(BadQuery, match=r"192\.0\.2\.1 is not in any private network") as refused:
        ask("db", asker="192.0.2.1")
    assert DNSRecord.parse(refused.value.response).header.rcode == RCODE.REFUSED


def answered(question: bytes) -> bytes | None:
    try:
        answer = KNOWN.answer(Query(question, is_tcp=False), ASKER)
    except BadQuery as bad:
        return bad.response
    return answer if isinstance(answer, bytes) else None


@given(st.binary(max_size=QUERY_SIZE_BYTES_MAX + 1))
def test_any_bytes_are_answered_or_refused(question: bytes) -> None:
    answer = answered(question)
    if answer:
        assert DNSRecord.parse(answer).header.id == int.from_bytes(question[:2], "big")


@given(st.data())
def test_a_question_with_any_byte_changed_is_answered_or_refused(data: st.DataObject) -> None:
    name = data.draw(st.sampled_from(["db", "db.1", f"many.{SEARCH_DOMAIN}", "a" * 63 + ".b" * 95]))
    question = bytearray(DNSRecord.question(name).pack())
    for _ in range(data.draw(st.integers(1, 3))):
        question[data.draw(st.integers(0, len(question) - 1))] = data.draw(st.integers(0, 255))
    answer = answered(bytes(question[: data.draw(st.integers(0, len(question)))]))
    if answer:
        DNSRecord.parse(answer)


def test_answers_are_not_answered() -> None:
    with pytest.raises(BadQuery) as refused:
        Query(bytes(DNSRecord(DNSHeader(qr=1)).pack()), is_tcp=False)
    assert refused.value.response == b""


def test_the_hosts_resolvers_are_read() -> None:
    assert nameservers("# none\nnameserver\nnameserver x\nsearch a\nnameserver 192.0.2.1\nnameserver 2001:db8::1") == [
        "192.0.2.1",
        "2001:db8::1",
    ]
    assert nameservers("") == ["127.0.0.1"]
