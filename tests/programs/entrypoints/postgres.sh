if [ ! -e "$PGDATA/PG_VERSION" ]; then
    chown postgres "$PGDATA"
    echo "$POSTGRES_PASSWORD" > /tmp/password
    busybox su postgres -c 'initdb --no-locale --auth=scram-sha-256 --pwfile=/tmp/password'
    echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
    printf '%s\n' "listen_addresses = '*'" "unix_socket_directories = '/tmp'" 'jit = off' >> "$PGDATA/postgresql.conf"
fi
exec busybox su postgres -c "exec $*"
