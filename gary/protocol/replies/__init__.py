"""The types of the replies, by subject. ``gary.protocol.operations`` says which belongs to which operation.

The agent and its clients share them, so mypy finds every use of a field. Import them under ``TYPE_CHECKING``: then they
cost no time or memory. Releases of one format mix, so a field that is added within a format is ``NotRequired``.

The members of a union are ``final``, so that ``"key" in item`` tells mypy which one it is.
"""
