chown -R nobody /data
exec busybox su nobody -c "exec $* --protected-mode no"
