scope: postgres

etcd3:
  hosts: [etcd1:2379, etcd2:2379, etcd3:2379]

restapi:
  listen: 0.0.0.0:8008
  authentication: {username: patroni}

# This section applies only to a new cluster. Later, change the settings under 'dcs' with 'patronictl edit-config'.
bootstrap:
  dcs:
    synchronous_mode: true
    synchronous_mode_strict: true
    # A failover begins when the primary has not renewed its lock for ttl seconds.
    # Keep ttl at loop_wait + 2 * retry_timeout or more.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    postgresql:
      use_pg_rewind: true
      parameters:
        # A member that falls further behind while it is down needs 'patronictl reinit'.
        wal_keep_size: 2GB
  initdb: [data-checksums, encoding: UTF8, locale: C.UTF-8]
  post_bootstrap: /usr/lib/postgresql/15/bin/psql --set ON_ERROR_STOP=1 --file /etc/create-app.sql

postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/15/bin
  data_dir: /var/lib/postgresql/data
  pgpass: /tmp/pgpass
  basebackup: {checkpoint: fast}
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba:
    - local all postgres peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
