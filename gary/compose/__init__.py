"""Parse Compose files into a canonical spec, or report every error with its line number.

Only the CLI imports this package. The agent never does.

Gary has its own parser because the alternatives fall short. On files that Docker Compose accepts, ``compose-spec``
(0.2.1, bindings to a Rust crate):

- rejects valid input: merge keys (``<<``), ``restart: on-failure:3``, ``~/data:/data``, images with both a tag and a
  digest, ``1.5g``, ``replicas: "3"``, ``user: 1000``;
- accepts invalid input (``80:80/icmp``, an unbalanced quote in a command, any string as a constraint, capability or
  network mode) and silently drops keys (``create_host_path``, ``env_file.format``);
- reports only the first error, does not interpolate variables, and loads pydantic (0.3 s at each start).

The JSON schema of the specification checks types and names, but has no line numbers, short syntaxes or explanations.

Parsing has these steps:

1. ``tree`` reads PyYAML's events and records the position of every key. Scalars keep their spelling: ``1.10`` stays
   ``1.10``, whereas Compose turns it into ``1.1``.
2. ``interpolation`` and ``dotenv`` substitute variables as Compose does.
3. ``sources``, ``assembly`` and ``merge`` combine several files into one tree before any key is interpreted.
4. The table in ``keys`` decides whether each key is supported.
5. ``values``, ``mounts`` and ``service`` parse each value by the rules of the specification.
6. ``redaction`` removes the values of environment files from each error and warning.
"""

from gary.compose.application import Application, default_name, load, read
from gary.compose.builds import Build
from gary.compose.errors import ComposeError, ComposeErrors
from gary.compose.sources import Source

__all__ = ["Application", "Build", "ComposeError", "ComposeErrors", "Source", "default_name", "load", "read"]
