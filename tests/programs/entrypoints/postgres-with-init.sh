# As in the public image, init scripts run on a temporary server without TCP, and local clients need no password.
if [ -d /opt/conda ]; then  # These programs look for their files where conda-forge has installed them.
    prefix=$(dirname "$(pg_config --sharedir)")
    [ -e "$prefix" ] || { mkdir -p "$(dirname "$prefix")"; ln -s /opt/conda "$prefix"; }
fi
mkdir -p -m 777 /var/run/postgresql
unset PGHOST PGHOSTADDR PGSERVICE PGOPTIONS
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    user=${POSTGRES_USER:-postgres}
    database=${POSTGRES_DB:-$user}
    mkdir -p "$PGDATA" $POSTGRES_INITDB_WALDIR
    chown postgres "$PGDATA" $POSTGRES_INITDB_WALDIR
    options="--no-locale --no-sync --encoding=UTF8 ${POSTGRES_INITDB_WALDIR:+--waldir=$POSTGRES_INITDB_WALDIR}"
    echo "${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")}" > /tmp/password
    busybox su postgres -c "initdb $options --username=$user --pwfile=/tmp/password"
    echo 'host all all all scram-sha-256' >> "$PGDATA/pg_hba.conf"
    printf '%s\n' "listen_addresses = '*'" 'jit = off' 'fsync = off' >> "$PGDATA/postgresql.conf"
    busybox su postgres -c 'exec postgres -c listen_addresses=' &
    until pg_isready -q; do sleep 0.1; done
    [ "$database" = postgres ] || psql -U "$user" -c "CREATE DATABASE $database" postgres
    cat /docker-entrypoint-initdb.d/*.sql | psql -U "$user" -v ON_ERROR_STOP=1 "$database"
    kill -INT $!
    wait
fi
exec busybox su postgres -c "exec $*"
