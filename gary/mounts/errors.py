"""What goes wrong when files are laid down."""


class MountError(Exception):
    """Nothing was left half made. The message has no content of any file."""
