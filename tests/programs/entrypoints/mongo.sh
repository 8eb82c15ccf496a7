chown -R nobody /data/db /data/configdb
exec busybox su nobody -c "exec $*"
