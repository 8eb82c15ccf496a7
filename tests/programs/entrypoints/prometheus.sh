chown nobody /prometheus
exec busybox su nobody -c "exec $*"
