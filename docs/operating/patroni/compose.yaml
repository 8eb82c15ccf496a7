name: postgres

x-member: &member
  image: postgres-patroni
  build: .
  # An update replaces one member at a time. The delay lets it catch up before the next one stops.
  deploy:
    replicas: 3
    placement: {max_replicas_per_node: 1}
    update_config: {parallelism: 1, delay: 10s}

# Gary restarts a container that turns unhealthy. These limits leave time for an election or a copy of the database.
x-check: &check
  interval: 3s
  retries: 100
  start_period: 24h

services:
  etcd:
    <<: *member
    hostname: "etcd{{.Task.Slot}}"
    user: etcd
    entrypoint: [sh, /etc/start-etcd.sh]
    configs:
      - {source: start_etcd, target: /etc/start-etcd.sh}
    volumes:
      - etcd:/var/lib/etcd
    healthcheck:
      <<: *check
      test: [CMD, etcdctl, endpoint, health]

  db:
    <<: *member
    hostname: "db{{.Task.Slot}}"
    user: postgres
    command: [with-passwords, patroni, /etc/patroni.yml]
    environment:
      PATRONICTL_CONFIG_FILE: /etc/patroni.yml
    configs:
      - {source: patroni, target: /etc/patroni.yml}
      - {source: create_app, target: /etc/create-app.sql}
      - {source: with_passwords, target: /usr/local/bin/with-passwords, mode: 0555}
    secrets: [postgres_superuser, postgres_replication, postgres_api, postgres_app]
    volumes:
      - db:/var/lib/postgresql
    ports: ["5432:5432"]
    shm_size: 256m
    stop_grace_period: 1m
    healthcheck:
      <<: *check
      test: [CMD, /usr/lib/postgresql/15/bin/pg_isready]
    depends_on:
      etcd: {condition: service_healthy}

volumes:
  etcd:
  db:

configs:
  start_etcd: {file: ./start-etcd.sh}
  patroni: {file: ./patroni.yml}
  create_app: {file: ./create-app.sql}
  with_passwords: {file: ./with-passwords.sh}

secrets:
  postgres_superuser: {external: true}
  postgres_replication: {external: true}
  postgres_api: {external: true}
  postgres_app: {external: true}
