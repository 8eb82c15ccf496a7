name: edge

services:
  traefik:
    image: traefik:v3.7
    # Traefik retries a failed certificate only when its configuration changes, so a loop changes it.
    # Let's Encrypt allows five failures an hour for each name.
    entrypoint:
      - sh
      - -c
      - |
        mkdir -p /tmp/retry
        while sleep "$${RETRY_S:-900}"; do
          echo "http: {middlewares: {retry$$(date +%s): {compress: {}}}}" > /tmp/retry/retry.yaml
        done &
        exec traefik "$$@"
      - traefik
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
      - --certificatesresolvers.letsencrypt.acme.httpchallenge.entrypoint=web
      - --certificatesresolvers.letsencrypt.acme.storage=/certificates/acme.json
    ports: PORTS
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - certificates:/certificates
    networks: [proxy]
    x-gary:
      ENTRY
      docker_socket: cluster
      replicate: {every: 10s}
      partition: heal

volumes:
  certificates:

networks:
  proxy:
    external: true
