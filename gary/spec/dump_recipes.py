"""The settings of a service with which a ``DumpRecipe`` cannot make a dump, or cannot load it into a new database."""

from __future__ import annotations

import re
from collections.abc import Iterator
from posixpath import normpath

from gary.spec.backups import DumpRecipe
from gary.spec.model import Service

_OFFICIAL_IMAGE = re.compile(rf"(?:docker\.io/)?(?:library/)?({'|'.join(DumpRecipe)})(?:[:@].*)?")
_UNKNOWN_PASSWORDS = {
    DumpRecipe.MARIADB: (
        *("MARIADB_RANDOM_ROOT_PASSWORD", "MYSQL_RANDOM_ROOT_PASSWORD"),
        *("MARIADB_ROOT_PASSWORD_HASH", "MARIADB_ROOT_PASSWORD_HASH_FILE"),
    ),
    DumpRecipe.MYSQL: ("MYSQL_RANDOM_ROOT_PASSWORD",),
}
_NO_SOCKET = re.compile(r"""unix[_-]socket[_-]directories=(?:''|""|@[^,]*)?$""")
_DEFAULT_DIRECTORIES = {
    DumpRecipe.POSTGRES: r"/var/lib/postgresql/(?:data|[0-9]+/docker)",
    DumpRecipe.MARIADB: "/var/lib/mysql",
    DumpRecipe.MYSQL: "/var/lib/mysql",
}


def recipe_obstacles(recipe: DumpRecipe, service: Service) -> Iterator[tuple[str, str]]:
    """Yield each reason why the recipe cannot work for ``service``, with a fix."""
    variables, words = dict(service.environment), service.command or ()
    if (image := _OFFICIAL_IMAGE.fullmatch(service.image)) and image[1] != recipe:
        yield f"the image {service.image} is another kind of database", f"Set dump: {image[1]}"
    if recipe is DumpRecipe.POSTGRES:
        if any(map(_NO_SOCKET.search, words)):
            yield (
                "it logs in through a Unix socket, and the server has no socket file",
                "Remove unix_socket_directories",
            )
    else:
        for name in filter(variables.get, _UNKNOWN_PASSWORDS[recipe]):
            password = f"{recipe.upper()}_ROOT_PASSWORD"
            hint = f"Replace it with {password} or {password}_FILE; an existing database needs root's present password"
            yield f"it logs in as root, and {name} hides that password", hint
    inside = re.compile(rf"({data_directory(recipe, service)})/[^.]")
    for target in (*(mount.target for mount in service.mounts), *(file.target for file in service.files)):
        if found := inside.match(normpath(target)):
            hint = f"Mount it outside {found[1]}, or remove dump to back up the files"
            yield f"a restore needs an empty {found[1]}, but {target} is mounted in it", hint


def data_directory(recipe: DumpRecipe, service: Service) -> str:
    """Return a pattern for the data directory, unless an option file or the image has chosen another one."""
    is_postgres = recipe is DumpRecipe.POSTGRES
    option = r"(?:^| )(?:-D ?|(?:--)?data[_-]directory=)(/\S+)" if is_postgres else r"(?:^| )--datadir[= ](/\S+)"
    given = re.findall(option, " ".join(service.command or ()))
    path = given[-1] if given else dict(service.environment).get("PGDATA") if is_postgres else None
    return re.escape(normpath(path)) if path else _DEFAULT_DIRECTORIES[recipe]
