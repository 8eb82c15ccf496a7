"""Entry point of ``python -m simulations``, which simulates clusters in virtual time and reports the results."""

from __future__ import annotations

import sys

from simulations.commands import run

if __name__ == "__main__":
    sys.exit(run(sys.argv[1:]))
