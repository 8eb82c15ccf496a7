# With appendonly, Redis syncs its writes every second. The data is in the volume that the image declares.
services:
  redis:
    image: redis:test
    restart: unless-stopped
    command: redis-server --appendonly yes
