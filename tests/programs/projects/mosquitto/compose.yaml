# The settings for persistence are in config/mosquitto.conf. The image also declares the volume /mosquitto/log.
services:
  mosquitto:
    image: eclipse-mosquitto:test
    restart: unless-stopped
    volumes:
      - ./config:/mosquitto/config:ro
      - ./data:/mosquitto/data
