# As in the public image, init scripts run on a temporary server without TCP, and root needs its password.
# healthcheck.sh logs in with a random password that is stored in the volume.
unset MYSQL_HOST MYSQL_TCP_PORT MYSQL_UNIX_PORT
datadir=/var/lib/mysql socket=
for each; do
    case $each in --datadir=*) datadir=${each#*=};; --socket=*) socket=$each; esac
done
set -- "$@" --user=nobody --datadir="$datadir" --skip-name-resolve
mkdir -p -m 777 /run/mysqld
cat > /bin/healthcheck.sh <<SCRIPT
#!/bin/sh
[ "\$(mariadb -u healthcheck "-p\$(cat "$datadir/.password")" -Ne 'SELECT @@skip_networking')" = 0 ]
SCRIPT
chmod +x /bin/healthcheck.sh
if [ ! -e "$datadir/mysql" ]; then
    mkdir -p "$datadir"
    chown nobody "$datadir"
    cat /proc/sys/kernel/random/uuid > "$datadir/.password"
    {
        printf '%s;\n' 'CREATE DATABASE mysql' 'USE mysql' 'SET @auth_root_socket = NULL'
        for part in system_tables performance_tables system_tables_data sys_schema; do
            cat "/usr/share/mysql/mysql_$part.sql"
        done
    } | "$@" --bootstrap
    "$@" --skip-networking &
    until mariadb --no-defaults $socket -e 'DO 1' 2> /dev/null; do sleep 0.2; done
    cat - /docker-entrypoint-initdb.d/*.sql <<SQL | mariadb --no-defaults $socket
SET PASSWORD = PASSWORD('${MARIADB_ROOT_PASSWORD:-$(cat "$MARIADB_ROOT_PASSWORD_FILE")}');
CREATE USER healthcheck@localhost IDENTIFIED BY '$(cat "$datadir/.password")';
CREATE DATABASE $MARIADB_DATABASE;
USE $MARIADB_DATABASE;
SQL
    kill $!
    wait
fi
exec "$@"
