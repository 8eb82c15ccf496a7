# A replica set with one member. replSetInitiate stores the container's hostname in the data, and clients connect to
# that name. The image also declares the volume /data/configdb.
services:
  mongo:
    image: mongo:test
    restart: unless-stopped
    command: mongod --bind_ip_all --replSet rs0
    volumes:
      - data:/data/db

  client:
    image: pymongo:test
    restart: unless-stopped
    command: sleep infinity
    init: true

volumes:
  data:
