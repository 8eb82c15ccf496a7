#!/bin/sh
set -eu
name=$(hostname)

# After 'etcdctl member add', a member without data must join the existing cluster.
state=new
if [ ! -d /var/lib/etcd/data/member/wal ] &&
    etcdctl --endpoints etcd1:2379,etcd2:2379,etcd3:2379 --command-timeout 2s member list 2>/dev/null |
    grep -q "unstarted.*//$name:"; then
    state=existing
fi

exec etcd --name "$name" --data-dir /var/lib/etcd/data \
    --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls "http://$name:2380" \
    --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls "http://$name:2379" \
    --initial-cluster etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380 \
    --initial-cluster-state "$state" --pre-vote --auto-compaction-retention 1h
