# The same eight replicas as in demo.yaml, as plain host processes, for `gary demo` without a container engine.
name: demo

services:
  web:
    x-gary:
      runtime: process
    command: sh -c 'echo "web with process id $$$$"; exec sleep 1000000'
    stop_grace_period: 1s
    deploy:
      replicas: 5

  worker:
    x-gary:
      runtime: process
    command: sh -c 'trap "exit 0" TERM; while true; do echo "working since $$(date)"; sleep 5 & wait $$!; done'
    stop_grace_period: 1s
    deploy:
      replicas: 3
