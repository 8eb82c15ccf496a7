"""Which copies of a volume a deploy could mean."""

from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.deploy.data_choice.copies import Findings, copies_of
from gary.core.commands.deploy.data_choice.reports import Claim, DataReport, Ordinary
from gary.core.io.project_requests import DataUsage


@given(st.dictionaries(st.sampled_from("123"), st.sampled_from("ab"), min_size=2))
def test_each_replica_keeps_the_record_of_its_data_even_if_it_shares_a_volume(homes):
    claims = tuple(Claim(0, "shop", index, node) for index, node in homes.items())
    report = DataReport((Ordinary(0, DataUsage(), 0.0, "shop"),), claims)
    copies = copies_of(Findings(["data"], "shop", {"a": report, "b": report}, 100.0), ["data"], lambda node: True)
    assert {copy.index: copy.node for copy in copies if copy.claim} == homes
    assert {copy.node for copy in copies if not copy.claim} == {"a", "b"} - {*homes.values()}
