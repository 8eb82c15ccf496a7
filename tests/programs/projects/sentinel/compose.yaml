# Two Redis servers and three Sentinels. Each rewrites its configuration file, so that file is part of its data. They
# know each other only by name, because a new container may get another IP address.
x-redis: &redis
  image: redis:test
  restart: unless-stopped
  command: redis-server /data/redis.conf

x-sentinel: &sentinel
  image: redis:test
  restart: unless-stopped
  command: redis-server /data/sentinel.conf --sentinel
  depends_on: [redis-1, redis-2]

services:
  redis-1:
    <<: *redis
    volumes: ["./redis-1:/data"]
  redis-2:
    <<: *redis
    volumes: ["./redis-2:/data"]
  sentinel-1:
    <<: *sentinel
    volumes: ["./sentinel-1:/data"]
  sentinel-2:
    <<: *sentinel
    volumes: ["./sentinel-2:/data"]
  sentinel-3:
    <<: *sentinel
    volumes: ["./sentinel-3:/data"]
