name: edge

CLAIM| include: [CLAIM_FILE]
CLAIM|
services:
  # Accepts the clients, and tells Traefik their addresses with the PROXY protocol.
  forwarder:
    image: haproxy:3.2-alpine
    entrypoint:
      - sh
      - -c
      - GATEWAY=$$(ip route | awk '/^default/ {print $$3}') exec haproxy -db -f /etc/forwarder.cfg
    stop_signal: SIGUSR1
    configs: [{source: forwarder, target: /etc/forwarder.cfg}]
    ports: ["80:80", "443:443"]
    PLACEMENT
CLAIM|       claim: CLAIM_SERVICE

  # It trusts the PROXY protocol from the default network. Do not publish its ports 80 and 443.
  traefik:
    image: traefik:v3.7
    entrypoint: [sh, /etc/start.sh]
    command:
      - --accesslog=true
      - --providers.docker.exposedbydefault=false
      - --providers.docker.network=proxy
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=proxy
      - --providers.file.directory=/tmp/retry
      - --entrypoints.web.address=:80
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.http.tls.certresolver=letsencrypt
      - --entrypoints.websecure.transport.respondingtimeouts.readtimeout=12h
HTTP|       - --certificatesresolvers.letsencrypt.acme.httpchallenge.entrypoint=web
DNS|       - --certificatesresolvers.letsencrypt.acme.dnschallenge.provider=DNS_PROVIDER
      - --certificatesresolvers.letsencrypt.acme.storage=/certificates/acme.json
    configs:
      - {source: start, target: /etc/start.sh}
      - {source: retry, target: /etc/retry.sh}
DNS|     secrets: [{source: DNS_SECRET, target: acme}]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - certificates:/certificates
    networks: [default, proxy]
    x-gary:
      docker_socket: cluster
      replicate: {every: 10s}
      partition: heal

volumes:
  certificates:

networks:
  proxy:
    name: proxy

DNS| secrets:
DNS|   DNS_SECRET: {external: true}
DNS|
configs:
  forwarder:
    content: |
      global
        nbthread 1
        # This allows about 10,000 connections.
        fd-hard-limit 20000
        hard-stop-after 2s

      defaults
        mode tcp
        timeout connect 5s
        # A websocket may be idle for long. Keepalives detect the clients that are gone.
        timeout client 24d
        timeout server 24d
        timeout client-fin 1m
        timeout server-fin 1m
        option clitcpka
        clitcpka-idle 180
        default-server send-proxy-v2 resolvers engine resolve-prefer ipv4 init-addr libc,none

      # Keep the last answer while Docker is down.
      resolvers engine
        parse-resolv-conf
        timeout resolve 10s
        hold nx 24d
        hold other 24d
        hold refused 24d
        hold timeout 24d

      frontend clients
        bind :80,:443
        # Docker relays IPv6 and local clients from its gateway, whose private address would pass for the LAN's.
        tcp-request session set-src ipv4(192.88.99.1) if { src "$$GATEWAY" }
        # When many connections are open, limit each address, and close new connections that become idle.
        acl is_busy fe_conn gt 2000
        stick-table type ipv6 size 20k expire 10s store conn_cur
        tcp-request session track-sc0 src
        tcp-request session reject if is_busy { sc0_conn_cur gt 100 }
        # Close a connection that sends nothing.
        tcp-request inspect-delay 30s
        tcp-request content accept if { req.len gt 0 }
        tcp-request content reject
        use_backend busy if is_busy
        default_backend usual

      backend usual
        server traefik traefik

      backend busy
        timeout tunnel 2m
        server traefik traefik

  start:
    content: |
      # A network has a /20, unless you give it a subnet.
      name=traefik.${COMPOSE_PROJECT_NAME}_default
      address=$$(nslookup -type=a $$name | awk '/^Name/ {getline; print $$2; exit}')
      forwarders=$${address:?cannot resolve $$name}/20

      # Traefik replaces a stored account that has no e-mail address. It never sends this one.
      if grep -qs '"Email": ""' /certificates/acme.json; then
        sed -i 's/"Email": ""/"Email": "none"/' /certificates/acme.json
      fi

DNS|       # The provider's settings are lines of the form NAME=VALUE. No value is expanded or printed.
DNS|       while read -r line || [ -n "$$line" ]; do
DNS|         line=$$(printf %s "$${line#export }" | tr -d '\r')
DNS|         name=$${line%%=*} value=$${line#*=}
DNS|         case $$value in \"*\" | \'*\') value=$${value#?} && value=$${value%?} ;; esac
DNS|         case $$name in "" | "$$line" | [0-9]* | *[!A-Za-z0-9_]*) ;; *) export "$$name=$$value" ;; esac
DNS|       done < /run/secrets/acme
DNS|
      mkdir -p /tmp/retry
      [ -p /tmp/log ] || mkfifo /tmp/log
      (cd /tmp && exec sh /etc/retry.sh < log) &
      exec traefik "$$@" > /tmp/log \
        --entrypoints.web.proxyprotocol.trustedips=$$forwarders \
        --entrypoints.websecure.proxyprotocol.trustedips=$$forwarders

  retry:
    content: |
      # Traefik retries a failed certificate only when its configuration changes, so this loop changes it.
      # Let's Encrypt pauses a name that keeps failing more than once a day. So the pause doubles from
      # 15 minutes to a day, and starts again when the log shows the first failure of a name.
      waited=0 pause=1
      while sleep "$${RETRY_S:-900}"; do
        if [ -e new-failure ]; then rm new-failure; pause=1; fi
        waited=$$((waited + 1))
        [ $$waited -ge $$pause ] || continue
        waited=0 pause=$$((pause < 48 ? pause * 2 : 96))
        echo "http: {middlewares: {retry$$(date +%s): {compress: {}}}}" > retry/retry.yaml
      done &
      exec awk '
        {print; fflush()}
        /Unable to obtain ACME/ && match($$0, /domains=[^ ]*/) {
          if (!failures[substr($$0, RSTART, RLENGTH)]++) system("touch new-failure")
        }'
