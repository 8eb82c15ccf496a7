"""The pytest plugin of ``make changed``, which runs a test only if one of its inputs has changed since it passed.

An *input* is a string:

- ``FILE::FUNCTION`` is the body of a function or method that ran.
- ``FILE::`` is the module of such a function: its code outside function bodies, and the modules that it imports.
- ``FILE`` is a file that was opened, and ``FOLDER/`` a folder that was listed.
- ``ANY_FILE`` changes with every edit, and ``DELETION`` whenever a file is deleted.

Imports, cached functions and fixtures with a wide scope run once for many tests. Their inputs are *shared*: they count
as inputs of the module that defines them.

A hand-written cache or a reused worker process counts only for the first test that uses it.

The plugin makes a failover simulation about a tenth slower. pytest-testmon 2.4 makes it three times as slow, and misses
data files, child processes, shared fixtures and caches.
"""

DELETION = "a deleted file"
ANY_FILE = "any file (for child processes)"


def file_of(name: str) -> str:
    """Return the file in an input or a test ID."""
    return name.partition("::")[0]


def module_of(name: str) -> str:
    """Return the input for the module of a file, a function or a test ID."""
    return f"{file_of(name)}::"
