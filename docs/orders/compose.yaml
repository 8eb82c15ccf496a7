# A sample application with a database. All services use one image: Debian 12 with /srv/orders.py and these packages:
# nginx gunicorn python3-psycopg2 python3-redis postgresql redis-server wget
name: orders

x-service: &service
  image: orders:1
  restart: always

x-check: &check
  interval: 2s
  start_period: 1m

x-database: &database
  PGHOST: db
  PGUSER: postgres

services:
  web:
    <<: *service
    command: nginx
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    ports:
      - {target: 80, published: 8080, mode: ingress}
    healthcheck:
      <<: *check
      test: wget -qO- http://127.0.0.1/health
    depends_on:
      app: {condition: service_healthy}

  app:
    <<: *service
    command: gunicorn --bind :8000 --threads 4 --chdir /srv orders
    user: nobody
    environment: *database
    secrets: [password]
    deploy:
      replicas: 2
    healthcheck:
      <<: *check
      test: wget -qO- http://127.0.0.1:8000/health
    depends_on:
      cache: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}

  migrate:
    <<: *service
    command: python3 /srv/orders.py
    restart: on-failure
    environment: *database
    secrets: [password]
    depends_on:
      db: {condition: service_healthy}

  db:
    <<: *service
    command:
      - sh
      - -ec
      - |
        PATH=$$(echo /usr/lib/postgresql/*/bin):$$PATH
        if [ ! -e "$$PGDATA" ]; then
          initdb --auth=scram-sha-256 --pwfile=/run/secrets/password
          echo "host all all all scram-sha-256" >> "$$PGDATA/pg_hba.conf"
        fi
        exec postgres -h '*' -k /tmp
    user: postgres
    stop_signal: SIGINT
    environment:
      <<: *database
      PGDATA: /var/lib/postgresql/orders
    secrets: [password]
    volumes:
      - data:/var/lib/postgresql
    healthcheck:
      <<: *check
      test: PGPASSWORD=$$(cat /run/secrets/password) psql -h 127.0.0.1 -c 'select 1'

  cache:
    <<: *service
    command: redis-server --save "" --protected-mode no
    user: nobody
    healthcheck:
      <<: *check
      test: redis-cli ping

volumes:
  data:

secrets:
  password:
    file: ./password.txt
