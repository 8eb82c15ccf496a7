# RabbitMQ keeps its data under its hostname, so the file sets one. Only persistent messages in durable queues are
# written to disk.
services:
  rabbitmq:
    image: rabbitmq:test
    restart: unless-stopped
    hostname: rabbit-1
    volumes:
      - data:/var/lib/rabbitmq

volumes:
  data:
