# The sample application of the tour: a web server and five workers that run as plain processes, without Docker.
name: shop

services:
  web:
    x-gary:
      runtime: process
    command: python3 -m http.server ${PORT:-8080} --directory /usr/share
    stop_grace_period: 1s
    ports:
      - "${PORT:-8080}:${PORT:-8080}"

  worker:
    x-gary:
      runtime: process
    command: sh -c 'while true; do echo "packing"; sleep 1; done'
    stop_grace_period: 1s
    deploy:
      replicas: 5
