# Eight replicas in two services, for `gary demo` on a container engine.
name: demo

services:
  web:
    image: busybox
    command: sh -c 'echo "web on $$HOSTNAME"; exec sleep 1000000'
    stop_grace_period: 1s
    deploy:
      replicas: 5

  worker:
    image: busybox
    command: sh -c 'trap "exit 0" TERM; while true; do echo "working since $$(date)"; sleep 5 & wait $$!; done'
    stop_grace_period: 1s
    deploy:
      replicas: 3
