"""The commands that ``dump: postgres``, ``mariadb`` and ``mysql`` stand for. They are written for the official images.

A spec has the whole commands, so Gary 0.17 runs them too. Their last word names the recipe, and whoever reads a spec
puts in its own version. So a fix reaches old backups too, and a load must read what every earlier dump has written.

On empty volumes, the images run their init scripts with a temporary server that has no TCP port. So each load waits for
the final server, and drops what those scripts have created. It waits ten minutes for a server that never uses TCP.
"""

from gary.spec.backups import RECIPE_MARK, BackupMethod

_SETTING = r"""setting() {
  for name; do
    eval "value=\${$name:-} file=\${${name}_FILE:-}"
    [ -z "$file" ] || value=$(cat "$file")
    [ -z "$value" ] || { printf %s "$value"; break; }
  done
}
"""
_POSTGRES_LOGIN = """PGUSER=$(setting POSTGRES_USER) PGPASSWORD=$(setting PGPASSWORD POSTGRES_PASSWORD)
export PGUSER="${PGUSER:-postgres}" PGPASSWORD
"""
_POSTGRES_LOAD = r"""for _ in $(seq 600); do
  [ -n "$(psql -XwAtc 'SHOW listen_addresses' postgres 2> /dev/null)" ] && break || sleep 1
done
psql -Xwq -v ON_ERROR_STOP=1 postgres <<'SQL'
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_port IS NOT NULL AND pid <> pg_backend_pid();
UPDATE pg_database SET datistemplate = false WHERE oid >= 16384;
SELECT format('DROP DATABASE %I (FORCE)', datname) FROM pg_database WHERE oid >= 16384 \gexec
SELECT format('DROP OWNED BY %s CASCADE; DROP ROLE %1$s', string_agg(quote_ident(rolname), ','))
  FROM pg_roles WHERE oid >= 16384 HAVING count(*) > 0 \gexec
SQL
sed -E "1,/^.connect /{/^(CREATE ROLE|DROP ROLE IF EXISTS) \"?$PGUSER\"?;/d}" | psql -Xwq -v ON_ERROR_STOP=1 postgres"""
_MYSQL_LOGIN = "MYSQL_PWD=$(setting MARIADB_ROOT_PASSWORD MYSQL_ROOT_PASSWORD); export MYSQL_PWD\n"
_ALL = "-u root --all-databases --single-transaction --routines --events --max-allowed-packet=1G --flush-privileges"
_SHARED_LOAD = r"""for _ in $(seq 600); do
  [ "$($client -u root -Ne 'SELECT @@skip_networking' 2> /dev/null)" = 0 ] && break || sleep 1
done
drops=$($client -u root -Nre "SELECT CONCAT('DROP DATABASE ', sys.quote_identifier(schema_name), ';') FROM
  information_schema.schemata WHERE schema_name NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')")
{ printf '%s\n' "SET foreign_key_checks = 0; $drops"; copy; } | $client -u root --comments --max-allowed-packet=1G"""
# The password of MariaDB's user healthcheck is new in each volume, so the load keeps it.
_MARIADB_LOAD = f"""client=mariadb; copy() {{
  echo "CREATE TEMPORARY TABLE mysql.kept SELECT * FROM mysql.global_priv WHERE user = 'healthcheck';"
  sed 's|^/[*]! FLUSH PRIVILEGES|REPLACE INTO mysql.global_priv SELECT * FROM mysql.kept; &|'
}}\n{_SHARED_LOAD}"""
_MYSQL_LOAD = "client=mysql; copy() { cat; }\n" + _SHARED_LOAD

RECIPES = {
    name: BackupMethod(False, *(("sh", "-ec", _SETTING + login + each, RECIPE_MARK + name) for each in scripts))
    for name, login, *scripts in (
        ("postgres", _POSTGRES_LOGIN, "pg_dumpall -w --clean --if-exists", _POSTGRES_LOAD),
        ("mariadb", _MYSQL_LOGIN, f"mariadb-dump {_ALL}", _MARIADB_LOAD),
        ("mysql", _MYSQL_LOGIN, f"mysqldump {_ALL} --set-gtid-purged=OFF", _MYSQL_LOAD),
    )
}
