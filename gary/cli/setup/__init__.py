"""``gary setup`` and ``gary uninstall``: change hosts as root, through the user's ``ssh``."""
