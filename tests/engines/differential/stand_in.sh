# The program of every generated service: serve NAME, or finish NAME [DIRECTORY...]
#
# It writes to /ledger, which the test reads. stand_in.py has the other end of this protocol.
role=$1 name=$2 arguments=$*
shift 2
trap 'exit 0' TERM
umask 0
echo >> "/ledger/starts/$name"

# Each line of a record is a fact, a tab and its value.
settings() {
    env | sed -n '/^HOSTNAME=/d; s/^\([^=]*\)=/variable \1\t/p'
    printf 'arguments\t%s\nuser\t%s\ndirectory\t%s\nopen files\t%s\n' "$arguments" "$(id)" "$PWD" "$(ulimit -n)"
    sed -n 's/^CapBnd:/capabilities/p' /proc/self/status
}

files() {
    find /m /run/secrets /tmp -exec stat -c 'mode %n	%a %u:%g' {} +
    grep -rH '' /m /run/secrets /tmp | sed 's/^\([^:]*\):/file \1\t/'
    awk '$2 ~ "^/($|m/|run/secrets/)" { print "mount " $2 "\t" substr($4, 1, 2) }' /proc/mounts
}

calls() (
    cd /dev/shm/calls
    set -- "$@" $CALLS
    for target; do nc -w 3 "${target%:*}" "${target#*:}" < ../request > "$target" & done
    wait
    awk '/^answer / { print "call " FILENAME "\t" $0 }' "$@"
)

sites() {
    curl -sm 3 --unix-socket /var/run/docker.sock http://docker/containers/json |
        grep -o "traefik\.http\.routers\.$SITES[a-z-]*\.rule" | sort | uniq -c | awk '{ print "site " $2 "\t" $1 }'
}

if [ ! -e "/ledger/first/$name" ]; then
    for other in $AFTER; do
        [ -e "/ledger/ready/$other" ] && printf 'began after %s\tyes\n' "$other"
    done > "/ledger/first/$name"
    [ "$CRASHES_ONCE" ] && [ "$role" = finish ] && exit 1
fi

if [ "$role" = finish ]; then
    for directory; do echo "filled by $VERSION" > "$directory/$name"; done
    settings | cat - "/ledger/first/$name" > "/ledger/finished/$name"
    : > "/ledger/ready/$name"
    exit 0
fi

[ "$IS_SLOW" ] && { sleep 1 & wait $!; }
mkdir /dev/shm/www /dev/shm/calls
printf 'GET / HTTP/1.0\r\n\r\n' > /dev/shm/request
echo "answer of $name $VERSION" > /dev/shm/www/index.html
httpd -p "${PORT:-8000}" -h /dev/shm/www
[ "$SYSLOG_PORT" ] && (nc -ll -p "$SYSLOG_PORT" -e sh -c 'cat > /dev/null' &)
read -r id < /proc/sys/kernel/random/uuid
mkfifo "/ledger/running/$name.$id"
exec 3<> "/ledger/running/$name.$id"
: > "/ledger/ready/$name"
: > /dev/shm/ready

while read -r request reply words <&3; do
    if [ "$request" = write ]; then
        for directory in $WRITES /tmp; do echo "$words" > "$directory/$name"; done
    else
        printf 'hostname\t%s\n' "$(hostname)"
        cat "/ledger/first/$name"
        settings
        files
        calls $words
        [ "$SITES" ] && sites
    fi > "/ledger/replies/$reply.partial" 2> /dev/null
    mv "/ledger/replies/$reply.partial" "/ledger/replies/$reply"
done
