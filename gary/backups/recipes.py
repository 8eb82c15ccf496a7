"""The commands behind ``dump: postgres``, ``mariadb`` and ``mysql``. They are written for the official images.

A backup stores only the recipe's name, so a load must read what every earlier version of its dump has written.

The clients ignore the container's variables and option files, which may name any server. Each command tries the Unix
sockets that are listening in the container, and uses one only if its server runs in this very container. Another one
can be there if the container shares its network or a directory.

On empty volumes, the images run their init scripts with a temporary server that has no TCP port. So each load waits for
the final server, and drops what those scripts have created. It waits ten minutes for a server that never uses TCP.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from gary.core.io.backup_requests import DatabaseFiles
from gary.spec import DumpRecipe
from gary.volumes.errors import DataError


@dataclass(frozen=True, slots=True)
class _Scripts:
    """``client`` defines the shell functions ``find_server`` and ``is_final``. The others run once it is found.

    ``locate`` prints a line for each entry of ``DatabaseFiles``, with ``data`` and ``transient``.
    """

    client: str
    locate: str
    dump: str
    load: str


_COMMON = r"""IFS='
'
setting() {
  for name; do
    eval "value=\${$name:-} file=\${${name}_FILE:-}"
    [ -z "$file" ] || value=$(cat "$file")
    [ -z "$value" ] || { printf %s "$value"; break; }
  done
}
forget() { for name in $(env | sed -n "s/^\($1[A-Z0-9_]*\)=.*/\1/p"); do unset "$name"; done; }
sockets() {
  for path in $(sed -n 's|^[^ ]* [^ ]* [^ ]* 00010000 [^/@]* /|/|p' /proc/net/unix | sort -u); do
    [ ! -S "$path" ] || printf '%s\n' "$path"
  done
}
has_own_mounts() { [ "$1" = "$(cat /proc/self/mountinfo)" ]; }
show() { real=$(readlink -f "$2"); printf '%s %s%s\n' "$1" "$real" "$3"; }
data() { show data "$@"; }
transient() { show transient "$@"; }
"""
_WAIT = "for _ in $(seq 600); do find_server 2> /dev/null && is_final 2> /dev/null && break || sleep 1; done\n"
_CONNECT = "find_server || { echo 'cannot log in to a server of this container through a Unix socket' >&2; exit 1; }\n"
_TARGETS = 'for target; do show target "$target"; done\n'

_POSTGRES = _Scripts(
    client=r"""user=$(setting POSTGRES_USER) first=$(setting POSTGRES_PASSWORD) second=$(setting PGPASSWORD)
forget PG
export PGUSER="${user:-postgres}" PGPASSWORD PGHOST PGPORT
ask() { psql -XwAtc "$1" postgres < /dev/null; }
find_server() {
  for socket in $(sockets | grep '/\.s\.PGSQL\.[0-9]*$'); do
    PGHOST=${socket%/*} PGPORT=${socket##*.}
    for PGPASSWORD in "$first" ${second:+"$second"}; do
      has_own_mounts "$(ask "SELECT pg_read_file('/proc/self/mountinfo')")" && return
    done
  done
  return 1
}
is_final() { [ -n "$(ask 'SHOW listen_addresses')" ]; }
""",
    # With the layout of PostgreSQL 18, the image creates no database while it finds the files of an older version.
    locate=r"""directory=$(ask 'SHOW data_directory')
tablespaces=$(ask "SELECT path FROM pg_tablespace, pg_tablespace_location(oid) path WHERE path LIKE '/%'")
data "$directory" /
data "$directory/pg_wal" /
for each in $tablespaces; do data "$each" /PG_; done
case $directory in /var/lib/postgresql/*/docker)
  for each in /var/lib/postgresql/data /var/lib/postgresql/*/docker; do
    [ ! -e "$each/PG_VERSION" ] || data "$each" /
  done
esac
for each in $(sockets | grep '/\.s\.PGSQL\.[0-9]*$'); do transient "$each"; done""",
    dump="pg_dumpall -w --clean --if-exists",
    load=r"""psql -Xwq -v ON_ERROR_STOP=1 postgres <<'SQL'
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_port IS NOT NULL AND pid <> pg_backend_pid();
UPDATE pg_database SET datistemplate = false WHERE oid >= 16384;
SELECT format('DROP DATABASE %I (FORCE)', datname) FROM pg_database WHERE oid >= 16384 \gexec
SELECT format('ALTER TABLESPACE %I OWNER TO CURRENT_USER', spcname) FROM pg_tablespace WHERE oid >= 16384 \gexec
SELECT format('DROP OWNED BY %s CASCADE; DROP ROLE %1$s', string_agg(quote_ident(rolname), ','))
  FROM pg_roles WHERE oid >= 16384 HAVING count(*) > 0 \gexec
SQL
sed -E "1,/^.connect /{/^(CREATE ROLE|DROP ROLE IF EXISTS) \"?$PGUSER\"?;/d}" |
  psql -Xwq -v ON_ERROR_STOP=1 postgres""",
)

# MySQL reads its login file despite --no-defaults. Neither server reads /proc for a client, so is_own is less exact
# than PostgreSQL's test, and find_server fails if several servers pass it.
_MYSQL_CLIENT = r"""tab=$(printf '\t')
forget MYSQL; forget MARIADB; forget LIBMYSQL
export MYSQL_PWD="$password" MYSQL_TEST_LOGIN_FILE=/dev/null/none
run() {
  program=$1; shift
  "$program" --no-defaults --protocol=socket --socket="$socket" -u root --default-character-set=utf8mb4 "$@"
}
ask() { run "$client" --connect-timeout=10 -Nre "$1" < /dev/null; }
is_own() {
  facts=$(ask 'SELECT @@hostname, @@pid_file') && pid_file=${facts#*$tab} || return
  [ "${facts%%$tab*}" = "$(cat /proc/sys/kernel/hostname)" ] && [ -e "$pid_file" ] || return
  [ -r "$pid_file" ] || return 0
  process=/proc/$(cat "$pid_file")
  grep -qsxE 'mysqld|mariadbd' "$process/comm" && has_own_mounts "$(cat "$process/mountinfo")"
}
find_server() {
  socket=$(for socket in $(sockets | grep -v '/mysqlx\.sock$'); do ! is_own || printf '%s\n' "$socket"; done)
  [ -S "$socket" ]
}
is_final() { [ "$(ask 'SELECT @@skip_networking')" = 0 ]; }
"""
_MYSQL_LOCATE = r"""directory=$(ask 'SELECT @@datadir')
rows=$(ask "SHOW GLOBAL VARIABLES WHERE value <> '' AND variable_name IN ('datadir', 'innodb_data_home_dir',
  'innodb_log_group_home_dir', 'innodb_undo_directory', 'innodb_doublewrite_dir', 'aria_log_dir_path',
  'log_bin_basename', 'log_bin_index', 'relay_log_basename', 'relay_log_index', 'pid_file', 'socket');
  SELECT 'table', path FROM ($tablespaces) t WHERE path LIKE '/%' AND INSTR(path, @@datadir) <> 1")
for row in $rows; do
  path=${row#*$tab}
  case $path in /*) ;; *) path=$directory/$path; esac
  case ${row%%$tab*} in
    pid_file | socket) transient "$path";;
    *_basename) data "$path" .;;
    *_index | table) data "$path";;
    *) data "$path" /
  esac
done"""
_MYSQL_DUMP = "--all-databases --single-transaction --routines --events --max-allowed-packet=1G --flush-privileges"
_MYSQL_LOAD = r"""drops=$(ask "SELECT CONCAT('DROP DATABASE ', sys.quote_identifier(schema_name), ';') FROM
  information_schema.schemata WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')")
{ printf '%s\n' "SET foreign_key_checks = 0; $drops"; copy; } | run "$client" --comments --max-allowed-packet=1G"""
# The password of MariaDB's user healthcheck is new in each volume, so the load keeps it.
_KEEP_HEALTHCHECK = """copy() {
  echo "CREATE TEMPORARY TABLE mysql.kept SELECT * FROM mysql.global_priv WHERE user = 'healthcheck';"
  sed 's|^/[*]! FLUSH PRIVILEGES|REPLACE INTO mysql.global_priv SELECT * FROM mysql.kept; &|'
}
"""

_SCRIPTS: Final = {
    DumpRecipe.POSTGRES: _POSTGRES,
    DumpRecipe.MARIADB: _Scripts(
        f"client=mariadb password=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD)\n{_MYSQL_CLIENT}",
        f"tablespaces='SELECT filename path FROM information_schema.innodb_sys_tablespaces'\n{_MYSQL_LOCATE}",
        f"run mariadb-dump {_MYSQL_DUMP}",
        _KEEP_HEALTHCHECK + _MYSQL_LOAD,
    ),
    DumpRecipe.MYSQL: _Scripts(
        f"client=mysql password=$(setting MYSQL_ROOT_PASSWORD)\n{_MYSQL_CLIENT}",
        f"tablespaces='SELECT file_name path FROM information_schema.files'\n{_MYSQL_LOCATE}",
        f"run mysqldump {_MYSQL_DUMP} --set-gtid-purged=OFF",
        "copy() { cat; }\n" + _MYSQL_LOAD,
    ),
}


def dump_command(recipe: DumpRecipe) -> tuple[str, ...]:
    return _command(recipe, _CONNECT + _SCRIPTS[recipe].dump)


def load_command(recipe: DumpRecipe) -> tuple[str, ...]:
    return _command(recipe, _WAIT + _CONNECT + _SCRIPTS[recipe].load)


def locate_command(recipe: DumpRecipe, targets: Sequence[str]) -> tuple[str, ...]:
    """Return the command whose output ``database_files`` reads. ``targets``: the paths of its mounts."""
    return *_command(recipe, _CONNECT + _TARGETS + _SCRIPTS[recipe].locate), *targets


def database_files(output: str, targets: Sequence[str]) -> DatabaseFiles:
    """Raises ``DataError`` unless ``output`` is that of a ``locate_command`` with these ``targets``."""
    rows = [line.partition(" ") for line in output.removesuffix("\n").split("\n")]
    kinds = ("target", "data", "transient")
    real, data, transient = (
        tuple(path for kind, _, path in rows if kind == each and path[:1] == "/") for each in kinds
    )
    if len(real) != len(targets) or not data or len(real) + len(data) + len(transient) != len(rows):
        raise DataError("the server has named an invalid path for its files")
    return DatabaseFiles(data, transient, dict(zip(targets, real, strict=True)))


def _command(recipe: DumpRecipe, script: str) -> tuple[str, ...]:
    return "sh", "-ec", _COMMON + _SCRIPTS[recipe].client + script, "sh"
