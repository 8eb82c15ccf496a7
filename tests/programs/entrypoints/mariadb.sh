set -- "$@" --no-defaults --user=nobody --datadir=/var/lib/mysql --socket=/tmp/socket
if [ ! -e /var/lib/mysql/mysql ]; then
    chown nobody /var/lib/mysql
    {
        printf '%s;\n' 'CREATE DATABASE mysql' 'USE mysql' 'SET @auth_root_socket = NULL'
        cat /usr/share/mysql/mysql_system_tables.sql /usr/share/mysql/mysql_system_tables_data.sql
        printf '%s;\n' 'FLUSH PRIVILEGES' "CREATE DATABASE $MARIADB_DATABASE"
        echo "GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER IDENTIFIED BY '$MARIADB_PASSWORD';"
    } | "$@" --bootstrap
fi
exec "$@" --skip-name-resolve
