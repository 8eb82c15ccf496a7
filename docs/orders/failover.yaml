# With this second file, the database survives the loss of its host: gary deploy -f compose.yaml -f failover.yaml
services:
  db:
    x-gary:
      replicate: true
      partition: failover
