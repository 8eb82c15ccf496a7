"""Update an application when an external secret that it uses gets a new value."""

from __future__ import annotations

from gary.core.deployments.data.missing_mount_directories import without_used_directories
from gary.core.deployments.documents.document import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import origins, with_newer_values
from gary.core.deployments.generations.history import add_generation
from gary.core.deployments.generations.history_records import Cause
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.identity import Generation, rendezvous
from gary.spec import Spec, SpecError

STEP_IN_S = 3.0
RANKS_MAX = 10


class SecretPropagation:
    """Writes changed secret values into an application's spec.

    The first member in rendezvous order writes at once. Each next one waits ``STEP_IN_S`` longer, and writes only if no
    member has done so.
    """

    def __init__(self, here: MemberNode) -> None:
        self._node = here
        self._due_since: float | None = None
        self._refused: Spec | None = None

    def consider(self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp) -> None:
        """Add a generation with the new secret values to ``draft``, if values have changed and this member's wait is
        over.
        """
        assert state.spec is not None
        assert state.effective is not None
        here, members = self._node, live_members(state, view)
        spec = with_newer_values(state.spec, here.secrets.values(state.secrets))
        if spec in (state.spec, self._refused) or here.node not in members:
            self._due_since = None
            return
        if self._due_since is None:
            self._due_since = now
        rank = min(rendezvous(state.name, members).index(here.node), RANKS_MAX)
        if now < (due_at := self._due_since + rank * STEP_IN_S * here.pace):
            wake_up.by(due_at)
            return
        self._due_since = None
        changed = [name for name, origin in origins(spec).items() if origin != state.secrets[name]]
        change = f"the new value of secret {', '.join(sorted(changed or state.secrets))}"
        generation = Generation(state.effective.instance, state.clock + 1, here.node)
        try:
            cause = Cause("secret", here.cluster.display_name(here.node), int(here.clock.wall_s()))
            add_generation(draft, state, view, generation, without_used_directories(state, spec), cause)
        except SpecError as error:
            self._refused = spec
            message = f"cannot apply {change}: the resulting spec {error.reason}; set a smaller value"
        else:
            message = f"generation {state.number(state.effective) + 1} applies {change}"
        here.events.tell("deploy", message, deployment=state.name)
