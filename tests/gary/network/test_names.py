"""Tests how the DNS resolver answers, forwards or refuses containers' queries."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address

import pytest
from dnslib import EDNS0, QTYPE, RCODE, DNSError, DNSHeader, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from gary.network.base import SEARCH_DOMAIN, Client, router_of
from gary.network.dns.forwarder import nameservers
from gary.network.dns.resolver import Names
from gary.network.dns.supervisor import table
from gary.network.dns.wire_format import QUERY_SIZE_BYTES_MAX, BadQuery, Query
from gary.network.testing import BLOG, SHOP, container, network

MANY = tuple(str(IPv4Address("10.130.17.0") + number) for number in range(40))
NAMES = (("db", (container(SHOP, 1, 1), container(SHOP, 2))), ("db.1", (container(SHOP, 2),)), ("many", MANY))
CLIENT = container(SHOP, 1)
CLOSED = container(BLOG, 1)
"""A container that is only in an internal network."""
BOTH = container(BLOG, 1, 1)
SEALED = container(BLOG, 1, 2)
"""A container that is only in an internal network, with one DNS server in that network and one outside."""
BOTH_IN_SHOP = container(SHOP, 1, 2)
OWN_NAMES = (
    ("mail.example.com", (CLOSED,)),
    ("self", (BOTH_IN_SHOP, CLIENT)),
    ("db.1", ()),
    ("link", (CLIENT, CLOSED)),
)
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


def decide(question: DNSRecord, client: str, *, is_tcp: bool = False) -> DNSRecord | list[str]:
    """Return the response, or the servers that the query is forwarded to."""
    answer = KNOWN.answer(Query(bytes(question.pack()), is_tcp=is_tcp), client)
    return answer if isinstance(answer, list) else DNSRecord.parse(answer)


def ask(name: str, kind: str = "A", client: str = CLIENT) -> DNSRecord | None:
    answer = decide(DNSRecord.question(name, kind), client)
    return None if isinstance(answer, list) else answer


def first_addresses(name: str, client: str) -> set[str]:
    questions = (DNSRecord(DNSHeader(id=number), q=DNSRecord.question(name).q) for number in range(1, 7))
    return {str(decide(question, client).rr[0].rdata) for question in questions}


@pytest.mark.parametrize("name", ["db", "DB", "db.", f"db.{SEARCH_DOMAIN}"])
def test_a_known_name_resolves_with_a_ttl_of_one_second(name: str) -> None:
    answer = ask(name)
    assert answer is not None
    assert {str(record.rdata) for record in answer.rr} == set(dict(NAMES)["db"])
    assert {record.ttl for record in answer.rr} == {1}


def test_the_order_of_addresses_rotates() -> None:
    assert first_addresses("db", CLIENT) == set(dict(NAMES)["db"])
    assert first_addresses("link", BOTH) == {CLIENT, CLOSED}


def test_the_clients_own_address_comes_first_from_any_of_its_networks() -> None:
    assert first_addresses("db", container(SHOP, 1, 1)) == {container(SHOP, 1, 1)}
    assert first_addresses("self", BOTH_IN_SHOP) == first_addresses("self", BOTH) == {BOTH_IN_SHOP}


def test_reverse_lookups_work_only_within_the_containers_network() -> None:
    def reverse(address: str, client: str) -> tuple[int, list[str]]:
        answer = ask(IPv4Address(address).reverse_pointer, "PTR", client)
        assert answer is not None
        return answer.header.rcode, [str(record.rdata) for record in answer.rr]

    named = RCODE.NOERROR, ["shop-db-1.shop_default."]
    assert reverse(container(SHOP, 2), CLIENT) == reverse(container(SHOP, 2), BOTH) == named
    assert reverse(container(SHOP, 2), CLOSED) == (RCODE.NXDOMAIN, [])
    assert reverse(container(SHOP, 3), CLIENT) == (RCODE.NXDOMAIN, []), "its name is too long for DNS"


@pytest.mark.parametrize(
    ("name", "kind", "client", "code"),
    [
        ("db", "AAAA", CLIENT, RCODE.NOERROR),
        ("db", "MX", CLIENT, RCODE.NOERROR),
        ("db.1", "A", BOTH, RCODE.NOERROR),
        (SEARCH_DOMAIN, "A", CLIENT, RCODE.NXDOMAIN),
        (f"nothing.{SEARCH_DOMAIN}", "AAAA", CLIENT, RCODE.NXDOMAIN),
        ("18.16.130.10.in-addr.arpa", "PTR", CLIENT, RCODE.NXDOMAIN),
        ("db", "A", CLOSED, RCODE.NXDOMAIN),
        ("example.com", "A", CLOSED, RCODE.NXDOMAIN),
    ],
)
def test_missing_names_and_records_are_answered_without_forwarding(
    name: str, kind: str, client: str, code: int
) -> None:
    answer = ask(name, kind, client)
    assert answer is not None
    assert (answer.header.rcode, answer.rr) == (code, [])


@pytest.mark.parametrize(
    "name", ["example.com", "1.1.1.1.in-addr.arpa", "db.example.com", "nas", ".", "x.in-addr.arpa"]
)
def test_external_names_are_forwarded(name: str) -> None:
    assert ask(name) is None


def test_a_client_that_is_also_in_a_non_internal_network_uses_its_own_resolvers() -> None:
    assert decide(DNSRecord.question("example.com"), BOTH) == ["192.0.2.53"]
    assert decide(DNSRecord.question("example.com"), CLIENT) == []


def test_the_server_does_not_forward_to_itself() -> None:
    shop = network(SHOP, 1)
    client = Client(CLIENT, resolvers=(router_of(shop.subnets[0]), "192.0.2.53"))
    query = Query(bytes(DNSRecord.question("example.com").pack()), is_tcp=False)
    assert Names(table([replace(shop, clients=(client,))])).answer(query, CLIENT) == ["192.0.2.53"]


def test_an_internal_network_forwards_only_to_servers_within_it() -> None:
    assert decide(DNSRecord.question("example.com"), SEALED) == [CLOSED]


@pytest.mark.parametrize("name", ["18.16.130.10.in-addr.arpa", "18.32.130.10.in-addr.arpa"])
def test_reverse_lookups_for_the_clients_networks_are_not_forwarded(name: str) -> None:
    answer = ask(name, "PTR", client=BOTH)
    assert answer is not None
    assert answer.header.rcode == RCODE.NXDOMAIN


def test_a_name_defined_for_one_container_overrides_dns_only_for_it() -> None:
    answer = ask("mail.example.com", client=BOTH)
    assert answer is not None
    assert [str(record.rdata) for record in answer.rr] == [CLOSED]
    assert ask("mail.example.com") is None


@pytest.mark.parametrize(
    ("edns_size", "is_tcp", "count"),
    [(0, False, 30), (100, False, 29), (600, False, 35), (1232, False, 40), (0, True, 40)],
)
def test_an_answer_has_the_records_that_fit_and_sets_the_truncation_flag(
    edns_size: int, is_tcp: bool, count: int
) -> None:
    question = DNSRecord.question("many")
    if edns_size:
        question.add_ar(EDNS0(udp_len=edns_size))
    answer = decide(question, CLIENT, is_tcp=is_tcp)
    assert (len(answer.rr), answer.header.tc, str(answer.q.qname)) == (count, count < len(MANY), "many.")
    assert [record.rtype for record in answer.ar] == ([QTYPE.OPT] if edns_size else [])


def test_a_client_outside_all_networks_is_refused() -> None:
    with pytest.raises(BadQuery, match=r"192\.0\.2\.1 is not in any private network") as refused:
        ask("db", client="192.0.2.1")
    assert DNSRecord.parse(refused.value.response).header.rcode == RCODE.REFUSED


def answered(question: bytes) -> bytes | None:
    try:
        answer = KNOWN.answer(Query(question, is_tcp=False), CLIENT)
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
        DNSRecord.parse(with_ascii_question(answer))


def with_ascii_question(answer: bytes) -> bytes:
    """A label may have any bytes (RFC 2181, section 11), and the answer repeats it. dnslib accepts only UTF-8."""
    result, at = bytearray(answer), 12
    while at < len(answer) and 0 < (size := answer[at]) < 64:
        result[at + 1 : at + 1 + size] = bytes(byte & 0x7F for byte in answer[at + 1 : at + 1 + size])
        at += 1 + size
    return bytes(result)


def test_a_label_that_is_not_utf8_is_repeated_in_a_valid_answer() -> None:
    question = bytes(DNSRecord.question(f"many.{SEARCH_DOMAIN}").pack()).replace(b"many", b"\x80any")
    answer = answered(question)
    assert answer[12 : len(question)] == question[12:]
    assert DNSRecord.parse(with_ascii_question(answer)).header.rcode == RCODE.NXDOMAIN
    with pytest.raises(DNSError):
        DNSRecord.parse(with_ascii_question(answer[: len(question) - 1]))


def test_responses_are_not_answered() -> None:
    with pytest.raises(BadQuery) as refused:
        Query(bytes(DNSRecord(DNSHeader(qr=1)).pack()), is_tcp=False)
    assert refused.value.response == b""


def test_the_hosts_resolvers_are_read() -> None:
    assert nameservers("# none\nnameserver\nnameserver x\nsearch a\nnameserver 192.0.2.1\nnameserver 2001:db8::1") == [
        "192.0.2.1",
        "2001:db8::1",
    ]
    assert nameservers("") == ["127.0.0.1"]
