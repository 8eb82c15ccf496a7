FROM debian:12-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends patroni python3-etcd postgresql-15 etcd-server etcd-client \
    && pg_dropcluster 15 main \
    && rm -r /var/lib/apt/lists/*
