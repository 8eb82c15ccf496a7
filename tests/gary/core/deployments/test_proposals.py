"""An automatic change waits for its checks, is reported once if they refuse it, and is checked again later."""

from types import SimpleNamespace

from gary.core.deployments.generations.proposals import RETRY_S, CheckedSpec, Proposal, Proposals
from gary.core.tasks import Future
from gary.model.identity import Generation
from gary.spec import Spec

FIRST, SECOND = (Proposal(name, Spec(name, ())) for name in ("first", "second"))
ONE, TWO = (Generation("instance", clock, "node") for clock in (1, 2))


class Scene:
    def __init__(self):
        self.clock, self.checks, self.refusals, self.ended = SimpleNamespace(now=0.0), [], [], []
        self.proposals = Proposals(
            self.clock, self._check, lambda: self.ended.append(True), lambda *told: self.refusals.append(told)
        )

    def _check(self, proposal):
        self.checks.append(Future())
        return self.checks[-1]

    def ask(self, after=ONE):
        return self.proposals.first_allowed(after, [FIRST, SECOND])


def test_the_next_proposal_is_checked_only_after_a_refusal():
    it = Scene()
    assert (it.ask(), it.ask(), len(it.checks)) == (None, None, 1)
    it.checks[0].fail("no")
    assert (it.ask(), it.ended, it.refusals) == (None, [True], [(FIRST, "no")])
    it.checks[1].set(checked := CheckedSpec(SECOND.spec))
    assert it.ask() == (1, checked)


def test_a_refusal_is_checked_again_later_and_reported_once():
    it = Scene()
    for it.clock.now in (0.0, RETRY_S - 1, RETRY_S):
        for _ in range(3):
            assert it.ask() is None
            it.checks[-1].fail("no")
    assert (len(it.checks), it.refusals) == (4, [(FIRST, "no"), (SECOND, "no")])


def test_a_result_does_not_count_after_another_generation():
    it = Scene()
    it.ask()
    it.checks[0].set(CheckedSpec(FIRST.spec))
    assert (it.ask(TWO), len(it.checks)) == (None, 2)
