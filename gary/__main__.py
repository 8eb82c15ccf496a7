"""Run the ``gary`` command as ``python -m gary``."""

from gary.cli import main

if __name__ == "__main__":
    main()
