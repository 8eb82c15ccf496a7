# As in the public image, init scripts run on a temporary server without TCP, and root needs its password.
set -- "$@" --user=nobody --datadir=/var/lib/mysql --skip-name-resolve --mysqlx=off --secure-file-priv=NULL
if [ ! -e /var/lib/mysql/mysql ]; then
    chown nobody /var/lib/mysql
    "$@" --initialize-insecure
    "$@" --skip-networking &
    until mysqladmin ping --silent; do sleep 0.2; done
    cat - /docker-entrypoint-initdb.d/*.sql <<SQL | mysql
SET PASSWORD = '${MYSQL_ROOT_PASSWORD:-$(cat "$MYSQL_ROOT_PASSWORD_FILE")}';
CREATE DATABASE $MYSQL_DATABASE;
USE $MYSQL_DATABASE;
SQL
    kill $!
    wait
fi
exec "$@"
