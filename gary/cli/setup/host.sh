# The functions that `gary setup` and `gary uninstall` call on a host. All but login run as root.
# A function's name completes the error message "cannot ...".
set -eu
cd /
umask 022
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin LC_ALL=C.UTF-8
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
# Root may have a context for another cluster.
unset GARY_HOST GARY_CONTEXT
export GARY_SOCKET=/run/gary/agent.sock
[ -S $GARY_SOCKET ] || [ ! -S /var/lib/gary/agent.sock ] || GARY_SOCKET=/var/lib/gary/agent.sock
log=/var/log/gary-setup.log
work=/var/cache/gary-setup
old_files=/usr/lib/gary.before-upgrade
reboot_record=/var/lib/gary-reboot

login() {
    id -u
    id -un
    echo "${SSH_CONNECTION-}" | cut -d' ' -f3
}

# Prints a name and a command's output, each followed by a zero byte. Anything may be missing on a host.
fact() {
    printf '%s\0' "$1"
    shift
    "$@" 2>/dev/null || true
    printf '\0'
}

inspect() {
    fact name uname -n
    fact system sh -c '. /etc/os-release; echo "$ID $VERSION_ID"'
    fact systemd ls -d /run/systemd/system
    fact docker sh -c 'command -v dockerd || ls -d /run/docker.sock /snap/bin/docker'
    fact package dpkg-query --show --showformat='${db:Status-Status} ${Version}' gary
    fact other_install ls -d /usr/local/bin/gary /etc/systemd/system/gary.service
    fact state ls -A /var/lib/gary
    fact settings cat /etc/gary/gary.toml
    fact addresses ip -json address
    fact listening ss --no-header --listening --numeric --tcp --udp
    fact groups id -nG "$1"
    fact socket_group stat -c %G $GARY_SOCKET
    fact version gary version --json
    fact restic restic version
    fact nodes gary nodes --json
    fact ps gary ps --json
    fact volumes gary volumes --json
}

look_up_routes() {
    for target; do fact "$target" ip -json route get "$target"; done
}

inspect_the_firewall() {
    fact ufw sh -c 'ufw status | grep -x "Status: active"'
    fact firewalld sh -c 'firewall-cmd --state | grep -x running'
    fact chains nft --json list chains
}

# A command that fails has its error in the output.
run_gary() {
    secret=$1
    shift
    output=$(printf %s "$secret" | gary "$@" --json) || [ -n "$output" ]
    printf '%s\n' "$output"
}

# Output goes to a file, so that a lost connection does not interrupt dpkg.
logged() {
    echo "--- $(date): $*" >>$log
    start=$(wc -l <$log)
    "$@" >>$log 2>&1 && return
    tail -n "+$((start + 1))" $log | tail -n 7 >&2
    echo "the full output is in $log" >&2
    exit 1
}

# A new server often installs its security updates just now. apt waits for dpkg's lock, but not for its own two.
patient_apt_get() {
    for _ in $(seq 120); do
        apt-get --yes -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 "$@" && return
        tail -n 3 $log | grep -Eq 'Could not get lock .*/(lists|archives)/lock' || return 1
        sleep 5
    done
    return 1
}

apt_get() {
    logged patient_apt_get "$@"
}

install_python() {
    # If another program has dpkg's lock or a repository is broken, the installation waits or gives the cause.
    { dpkg --configure --pending; patient_apt_get update; } >>$log 2>&1 || true
    apt_get install --no-remove --no-upgrade --no-install-recommends ca-certificates "$@"
}

# On Debian 13, the docker command and buildx are only recommended. Builds need them.
install_docker() {
    apt_get install --no-remove --install-recommends docker.io
}

prepare_the_upload() {
    rm -rf $work
    mkdir $work
}

build_the_package() {
    mkdir $work/code
    tar --extract --gzip --no-same-owner --file $work/upload --directory $work/code
    logged nice sh $work/code/gary/packaging/package.sh "/usr/bin/$1" $work
    mv $work/gary_*.deb $work/upload
}

use_the_package() {
    found=$(dpkg-deb --show --showformat='${Package} ${Version}' $work/upload)
    [ "$found" = "gary $1" ] || { echo "the file contains $found, not gary $1" >&2; exit 1; }
    mv $work/upload $work/gary.deb
}

# The uploaded package runs without being installed, so a failure leaves the host as it was.
migrate_a_copy_of_the_state() {
    root=
    if [ "$1" = uploaded ]; then
        root=$work/unpacked
        trap 'rm -rf $work/unpacked' EXIT
        dpkg-deb --extract $work/gary.deb $root
    fi
    $root/usr/lib/gary/bin/python -P -m gary upgrade --try /var/lib/gary
}

# An agent holds its files open. Without these links, its exit would free them, which takes seconds on some disks.
keep_the_old_files() {
    [ -e $old_files ] || cp --archive --link /usr/lib/gary $old_files
}

install_the_package() {
    apt_get install --no-remove --no-install-recommends --reinstall $work/gary.deb
    rm -r $work
}

# The host restarts its present agent after $1 seconds, with or without this connection. A second SIGTERM ends the
# agent's wait for its copies.
schedule_the_restart() {
    cancel_the_restart
    override_the_unit
    pid=$(systemctl show --value --property MainPID gary)
    mkdir $work
    cat >$work/restart <<END
sleep \$1
[ "\$(systemctl show --value --property MainPID gary)" = $pid ] || exit 0
systemctl restart --no-block gary
while [ $pid != 0 ] && sleep 0.3 && kill $pid 2>/dev/null; do :; done
END
    systemd-run --quiet --collect --unit gary-upgrade sh $work/restart "$1"
}

# Unlike a stop, a restart hands nothing over.
restart_the_agent() {
    systemctl restart gary
}

finish_the_restart() {
    sh $work/restart 0
    cancel_the_restart
}

cancel_the_restart() {
    if systemctl is-active --quiet gary-upgrade; then systemctl stop gary-upgrade; fi
    rm -rf $work
}

write_the_settings() {
    mkdir -p /etc/gary
    touch /etc/gary/gary.toml
    cp -p /etc/gary/gary.toml /etc/gary/gary.toml.new
    printf '%s\n' "$1" >/etc/gary/gary.toml.new
    sync /etc/gary/gary.toml.new
    mv /etc/gary/gary.toml.new /etc/gary/gary.toml
    if systemctl is-active --quiet gary; then systemctl restart gary; fi
}

# Adds lines to the agent's unit until the next call or boot.
override_the_unit() {
    directory=/run/systemd/system/gary.service.d
    if [ $# != 0 ]; then
        mkdir -p $directory
        printf '%s\n' "$@" >$directory/setup.conf
    elif [ -e $directory/setup.conf ]; then
        rm $directory/setup.conf
        rmdir --ignore-fail-on-non-empty $directory
    fi
    systemctl daemon-reload
}

keep_the_agent_stopped() {
    override_the_unit '[Unit]' ConditionPathExists=/run/gary-setup-has-not-finished
}

# Units stop in the reverse order, and the agent needs the device $1 for its handover. Other VPNs must not delay its start.
order_the_agent_after_its_vpn() {
    case $1 in
    tun* | tap*) pattern='openvpn*@*.service' ;;
    *) pattern="wg-quick@$1.service" ;;
    esac
    units=$(systemctl list-units --state active --plain --no-legend "$pattern" | cut -d' ' -f1 | tr '\n' ' ')
    [ -n "$units" ] || return 0
    mkdir -p /etc/systemd/system/gary.service.d
    printf '[Unit]\nAfter=%s\n' "$units" >/etc/systemd/system/gary.service.d/20-vpn.conf
}

start_the_agent() {
    override_the_unit
    systemctl enable --now --quiet gary
    end=$(($(date +%s) + $1))
    until gary nodes >/dev/null 2>&1; do
        [ "$(date +%s)" -lt $end ] || { journalctl --unit gary --lines 3 --output cat >&2; exit 1; }
        [ ! -S /var/lib/gary/agent.sock ] || [ -S $GARY_SOCKET ] || GARY_SOCKET=/var/lib/gary/agent.sock
        sleep 0.3
    done
    rm -rf $old_files
}

# A record from an abandoned round must not make a later one skip this host.
read_the_reboot_record() {
    [ ! -e $reboot_record ] || find $reboot_record -mmin -1440 -exec cat {} +
}

write_the_reboot_record() {
    if [ -z "$1" ]; then
        rm -f $reboot_record
        return
    fi
    (umask 077; printf '%s\n' "$1" >$reboot_record.new)
    sync $reboot_record.new
    mv $reboot_record.new $reboot_record
    sync /var/lib
}

# The log does not repeat the command, which may have a password.
run_the_command() {
    users_command=$1
    the_command_of_gary_setup() { sh -c "$users_command"; }
    logged the_command_of_gary_setup
}

read_the_boot_id() {
    cat /proc/sys/kernel/random/boot_id
}

# The delay lets this connection report the success.
reboot_the_host() {
    systemd-run --quiet --collect --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot
}

add_the_user_to_the_group() {
    usermod --append --groups "$2" "$1"
}

stop_the_agent() {
    override_the_unit '[Service]' ExecStop= # It hands nothing over to the other hosts, which stop too.
    if systemctl cat gary >/dev/null 2>&1; then systemctl stop gary; fi
    override_the_unit
}

# $2 is container_probe.py, and $3 the engine's address. Gary's package may have been removed already.
probe_containers() {
    python=/usr/lib/gary/bin/python
    [ -x $python ] || python=python3
    $python -I -c "$2" "$1" "$3"
}

list_the_containers() {
    probe_containers check "$@"
}

stop_the_containers() {
    probe_containers stop "$@"
    processes=/sys/fs/cgroup/system.slice/gary.service/cgroup.procs
    for signal in TERM KILL; do
        for second in 1 2 3 4 5 6 7 8 9 10; do
            pids=$(cat $processes 2>/dev/null) && [ -n "$pids" ] || return 0
            [ $second != 1 ] || kill -s $signal $pids 2>/dev/null || true # One may have exited meanwhile.
            sleep 1
        done
    done
    echo "these processes still run:" $pids >&2
    exit 1
}

remove_the_network() {
    for namespace in $(ip netns list | grep -oE '^gary-[0-9]+\b'); do ip netns delete "$namespace"; done
    if command -v nft >/dev/null; then
        nft list tables | sed -n 's/^table [a-z0-9]* gary-.*/delete &/p' | nft --file -
    fi
    for iptables in iptables-nft iptables-legacy; do
        command -v $iptables >/dev/null || continue
        [ $iptables = iptables-nft ] || grep -qsx filter /proc/net/ip_tables_names || continue
        for chain in $($iptables --list-rules | sed -n 's/^-N \(GARY-[0-9]*-.*\)/\1/p'); do
            $iptables --list-rules | sed -n "s/^-A \(.* -j $chain\)\$/-D \1/p" | xargs -rL1 $iptables
            $iptables --flush "$chain"
            $iptables --delete-chain "$chain"
        done
    done
}

unmount_the_data() {
    findmnt --list --noheadings --types btrfs --output SOURCE,TARGET | sed -n 's|^/dev/loop[0-9]* *||p' |
        while read -r store; do
            if [ -f "${store%/groups}/image.btrfs" ]; then umount "$store"; fi
        done
    rm -rf /run/gary-secrets-* /dev/shm/gary-secrets-*
}

remove_the_package() {
    if dpkg-query --show gary >/dev/null 2>&1; then apt_get purge gary; fi
    rm -f /run/gary-reboot.lock /var/lib/gary/gary.sqlite.before-upgrade*
    rm -rf $work $old_files $reboot_record
}
