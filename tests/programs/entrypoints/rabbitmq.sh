mkdir -p /etc/rabbitmq
echo '[rabbitmq_management].' > /etc/rabbitmq/enabled_plugins
echo 'loopback_users.guest = false' > /etc/rabbitmq/rabbitmq.conf
chown -R nobody /var/lib/rabbitmq /var/log/rabbitmq
exec busybox su -p nobody -c "exec $*"
