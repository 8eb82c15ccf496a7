#!/bin/sh
# Runs patroni or patronictl with this member's name and the passwords, which Patroni cannot read from secret files.
set -ae
PATRONI_NAME=$(hostname)
PATRONI_POSTGRESQL_CONNECT_ADDRESS=$PATRONI_NAME:5432
PATRONI_RESTAPI_CONNECT_ADDRESS=$PATRONI_NAME:8008
PATRONI_SUPERUSER_PASSWORD=$(cat /run/secrets/postgres_superuser)
PATRONI_REPLICATION_PASSWORD=$(cat /run/secrets/postgres_replication)
PATRONI_RESTAPI_PASSWORD=$(cat /run/secrets/postgres_api)
exec "$@"
