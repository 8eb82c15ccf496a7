# As in the public image, init scripts run on a temporary server without TCP, and root needs its password.
unset MYSQL_HOST MYSQL_TCP_PORT MYSQL_UNIX_PORT
datadir=/var/lib/mysql socket=
for each; do
    case $each in --datadir=*) datadir=${each#*=};; --socket=*) socket=$each; esac
done
set -- "$@" --user=nobody --datadir="$datadir" --skip-name-resolve --mysqlx=off --secure-file-priv=NULL
if [ ! -e "$datadir/mysql" ]; then
    mkdir -p "$datadir"
    chown nobody "$datadir"
    "$@" --initialize-insecure
    "$@" --skip-networking &
    until mysqladmin --no-defaults $socket ping --silent; do sleep 0.2; done
    cat - /docker-entrypoint-initdb.d/*.sql <<SQL | mysql --no-defaults $socket
SET PASSWORD = '${MYSQL_ROOT_PASSWORD:-$(cat "$MYSQL_ROOT_PASSWORD_FILE")}';
CREATE DATABASE $MYSQL_DATABASE;
USE $MYSQL_DATABASE;
SQL
    kill $!
    wait
fi
exec "$@"
