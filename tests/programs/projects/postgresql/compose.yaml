# PostgreSQL needs no settings: it syncs every commit.
services:
  postgres:
    image: postgres:test
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: change-me
    volumes:
      - ./data:/var/lib/postgresql/data
