# Without a user "mosquitto", the broker changes to "nobody".
chown -R nobody /mosquitto/data /mosquitto/log
exec "$@"
