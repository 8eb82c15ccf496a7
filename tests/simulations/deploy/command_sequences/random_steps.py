"""Chooses the steps of a ``Sequence`` from a seed."""

from __future__ import annotations

import itertools
import random

from tests.simulations.deploy.command_sequences.log import SERVICES
from tests.simulations.deploy.command_sequences.sequence import Sequence

_COMMANDS = {
    "deploy": 5,
    "deploy_service": 7,
    "change_volume": 4,
    "rollback": 1,
    "scale": 3,
    "stop": 2,
    "start": 1,
    "set_secret": 12,
    "restore": 8,
    "remove": 1,
}
_CLOCK_ERRORS_S = (-3600.0, -20.0, 20.0, 3600.0)
_PAUSES_S = (0.0, 0.0, 0.1, 1.0, 4.0)
_ABSENCES_S = (0.0, 8.0, 8.0, 15.0)
"""Without a wait, the hosts do not know of a fault yet, and a command waits for those that it cannot reach."""
_QUIET_S = 25.0
"""Members compare their documents about every 20 s."""

Step = tuple[object, ...]


class RandomSteps:
    """Users edit either the latest Compose file, or a checkout from the start of the round."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(seed)
        self._hosts = range(4 if rng.random() < 1 / 7 else 3)
        # A secret and a backup cost time, so only some sequences have them.
        self._has_secret, self._is_new = rng.random() < 0.2, rng.random() < 0.2
        self._has_backup = not self._is_new and rng.random() < 0.2
        self.sequence = Sequence(len(self._hosts), seed, rng.choice((0.001, 0.02, 0.1)), self._has_backup)
        self._numbers = itertools.count(2)
        self._files = [(dict.fromkeys(SERVICES if rng.random() < 0.3 else ("db", "web"), 1), "v1")] * 2

    def run(self) -> None:
        it, rng = self.sequence, self._rng
        if self._has_secret:
            assert it.set_secret(rng.choice(self._hosts), "p1"), it.steps
            it.wait(1.0)
        if not self._is_new:
            assert it.deploy(rng.choice(self._hosts), *self._files[0]), it.steps
            it.settle()
        if self._has_backup:
            it.back_up(rng.choice(self._hosts))
            it.settle()
        for is_last in (False, True) if rng.random() < 0.2 else (True,):
            self._round()
            it.settle(_QUIET_S * is_last)
            self._files[0] = self._files[1]

    def _round(self) -> None:
        it, rng = self.sequence, self._rng
        if rng.random() < 0.4:
            it.set_clock(rng.choice(self._hosts), rng.choice(_CLOCK_ERRORS_S))
        for number in range(rng.randint(2, 4)):
            if rng.random() < (0.3 if number else 0.8):
                self._take(self._fault())
                if self._down() and number and rng.random() < 0.5:
                    it.boot(self._down()[0])
                else:
                    self._pause(_ABSENCES_S)
            elif self._down() and rng.random() < 0.6:
                it.boot(self._down()[0])
            host, *others = rng.sample(self._up(), len(self._up()))
            if rng.random() < 0.25:
                it.meanwhile(*(self._command(others[0]) if others and rng.random() < 0.8 else self._fault()))
            self._take(self._command(host))
            if rng.random() < 0.2:
                it.compact(rng.choice(self._up()))
            self._pause(_PAUSES_S)

    def _fault(self) -> Step:
        rng = self._rng
        if rng.random() < 0.3 and not self._down():
            return "power_off", rng.choice(self._hosts)
        return "partition", *sorted(rng.sample(self._hosts, rng.choice((0, 1, 1, 1, 1, len(self._hosts) // 2))))

    def _command(self, host: int) -> Step:
        rng, is_new = self._rng, self.sequence.found["web.version"] is None
        weights = {**_COMMANDS, "restore": _COMMANDS["restore"] * self._has_backup}
        weights["set_secret"] *= self._has_secret
        history = self.sequence.cluster.histories[self.sequence.cluster.hosts[host]]
        kept = [row["generation"] for row in history.values() if row["can_roll_back"]]
        weights["rollback"] *= 6 if kept else 1
        weights["deploy"] *= 5 if is_new else 1
        (kind,) = rng.choices(list(weights), list(weights.values()))
        match kind:
            case "deploy" | "deploy_service" | "change_volume":
                return (
                    "deploy",
                    host,
                    *self._edit(kind),
                    rng.random() < (0.8 if is_new or kind == "change_volume" else 0.3),
                )
            case "rollback":
                return kind, host, rng.choice([None, *kept])
            case "scale":
                return kind, host, rng.choice([each for each in self._files[1][0] if each != "db"]), rng.randint(1, 3)
            case "stop" | "start":
                return kind, host, rng.choice(list(self._files[1][0]))
            case "set_secret":
                return kind, host, f"p{next(self._numbers)}"
        return kind, host

    def _edit(self, kind: str) -> tuple[dict[str, int], str, str]:
        """Return the versions and the volume of a new file, and the only service to deploy, if any."""
        rng, number = self._rng, next(self._numbers)
        versions, volume = self._files[rng.random() < 0.4]
        edited = (
            ["db"] if kind == "change_volume" else rng.sample(SERVICES if rng.random() < 0.4 else list(versions), 2)
        )
        only = edited[0] if kind == "deploy_service" or (kind == "change_volume" and rng.random() < 0.6) else ""
        versions = {**versions, **dict.fromkeys(edited[: rng.randint(1, 2)], number)}
        if kind == "deploy" and rng.random() < 0.2:
            versions.pop("api", None)
        self._files[1] = versions, f"v{number}" if kind == "change_volume" else volume
        return *self._files[1], only

    def _take(self, step: Step) -> None:
        getattr(self.sequence, str(step[0]))(*step[1:])

    def _pause(self, choices_s: tuple[float, ...]) -> None:
        if seconds := self._rng.choice(choices_s):
            self.sequence.wait(seconds)

    def _up(self) -> list[int]:
        return [index for index in self._hosts if self.sequence.cluster.hosts[index].agent]

    def _down(self) -> list[int]:
        return [index for index in self._hosts if index not in self._up()]
