"""``python -m gary.compose reference`` prints the reference of Compose keys (docs/reference/compose.md)."""

from __future__ import annotations

import sys

from gary.compose.reference import reference


def main(arguments: list[str]) -> int:
    """Print the Compose key reference and return 0, or print the usage and return 2 for any other arguments."""
    if arguments != ["reference"]:
        print("usage: python -m gary.compose reference", file=sys.stderr)
        return 2
    sys.stdout.write(reference())
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
