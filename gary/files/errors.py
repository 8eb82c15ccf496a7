"""What goes wrong when files are laid down."""


class LayingFailed(Exception):
    """Nothing was left half made. The message has no content of any file."""
