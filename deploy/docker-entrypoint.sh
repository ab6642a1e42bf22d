#!/bin/sh
# Entry point of the image. It behaves like those of the images of Redis and Valkey, and knows the variables of Bitnami's.
#
#   no command, options, or FILE.conf   the server
#   redis-server …, valkey-server …     the server with these options, also as `aryavarth serve …`
#   another command                     that command
set -e

case "$0" in
*-sentinel/*) exec redis-sentinel ;;
esac

# The variables of Bitnami count if there is no command: other images pass REDIS_PASSWORD as an option, if at all.
reads_variables=no
case "${0##*/}:$*" in
run.sh:* | *: | *:redis-server | *:valkey-server) reads_variables=yes ;;
esac
case "${1-}" in
'' | -* | *.conf) set -- redis-server "$@" ;;
esac
case "$1 ${2-}" in
redis-server* | valkey-server* | 'aryavarth serve') ;;
*) exec "$@" ;;
esac

log() {
    echo "docker-entrypoint.sh: $*" >&2
}

# value NAME: the variable REDIS_NAME or VALKEY_NAME, or the content of the file that REDIS_NAME_FILE names.
value() {
    eval "value=\${REDIS_$1:-\${VALKEY_$1:-}} file=\${REDIS_$1_FILE:-\${VALKEY_$1_FILE:-}}"
    if [ -z "$value" ] && [ -n "$file" ]; then
        value=$(cat "$file")
    fi
    [ -n "$value" ]
}

# primary NAME: the same for MASTER_NAME, or PRIMARY_NAME as the images of Valkey have it.
primary() {
    value "MASTER_$1" || value "PRIMARY_$1"
}

# The shell's `test -w` does not know of read-only file systems.
can_write='probe=$(mktemp "$ARYAVARTH_DIR/.probe.XXXXXX" 2>/dev/null) && rm "$probe"'

# The data is in the working directory, or where the images of Bitnami have it.
if [ -z "$ARYAVARTH_DIR" ]; then
    ARYAVARTH_DIR=.
    # A directory that does not exist may be one of the host, and would be lost with the container.
    if [ "$reads_variables" = yes ] && value DATA_DIR && [ -d "$value" ]; then
        ARYAVARTH_DIR=$value
    elif [ -d /bitnami ]; then
        ARYAVARTH_DIR=/bitnami/redis/data
        [ ! -d /bitnami/valkey ] || ARYAVARTH_DIR=/bitnami/valkey/data
        mkdir -p "$ARYAVARTH_DIR"
    fi
    export ARYAVARTH_DIR
fi

# Root gives the data to the user redis, and becomes it, unless it lacks the capabilities or the user cannot write there.
if [ "$(id -u)" = 0 ] && su -s /bin/sh redis -c true 2>/dev/null; then
    find "$ARYAVARTH_DIR" ! -user redis -exec chown -h redis:redis {} + 2>/dev/null || true
    if su -m -s /bin/sh redis -c "$can_write"; then
        exec su -m -s /bin/sh -- redis "$0" "$@"
    fi
    log "the user redis cannot write to $ARYAVARTH_DIR: the server runs as root"
fi

if ! eval "$can_write"; then
    for directory in /tmp /dev/shm; do
        if mkdir -p "$directory/redis" 2>/dev/null; then
            log "$ARYAVARTH_DIR cannot be written: the data is in $directory, and is lost when the container ends"
            ARYAVARTH_DIR=$directory/redis
            # There may be little space.
            export ARYAVARTH_SEGMENT_SIZE="${ARYAVARTH_SEGMENT_SIZE:-4mb}"
            break
        fi
    done
fi

if [ "$reads_variables" = yes ]; then
    # Applications share their variables with this container. Those with a user or a host are for a client.
    if [ -n "$REDIS_USER$REDIS_HOST$REDIS_URL" ]; then
        [ -z "$REDIS_PASSWORD" ] ||
            log "REDIS_PASSWORD is not used, as REDIS_USER, REDIS_HOST or REDIS_URL are set: set a password with --requirepass"
    elif value PASSWORD; then
        export ARYAVARTH_REQUIREPASS="$value"
    fi
    # The last of two equal options counts: those of the command.
    program=$1
    shift
    # Settings files of the operator override the variables.
    for file in "$REDIS_OVERRIDES_FILE" "$VALKEY_OVERRIDES_FILE" /opt/bitnami/*/mounted-etc/overrides.conf \
        /opt/bitnami/*/mounted-etc/redis.conf /opt/bitnami/*/mounted-etc/valkey.conf; do
        [ ! -f "$file" ] || set -- --include "$file" "$@"
    done
    value ALLOW_REMOTE_CONNECTIONS && [ "$value" = no ] && set -- --bind 127.0.0.1 "$@"
    value PORT_NUMBER && set -- --port "$value" "$@"
    value ACLFILE && set -- --aclfile "$value" "$@"
    value IO_THREADS && set -- --io-threads "$value" "$@"
    if value TLS_ENABLED && [ "$value" = yes ]; then
        value TLS_PORT_NUMBER || value=6379
        [ "$value" != 6379 ] || set -- --port 0 "$@"
        set -- --tls-port "$value" "$@"
        value TLS_CERT_FILE && set -- --tls-cert-file "$value" "$@"
        value TLS_KEY_FILE && set -- --tls-key-file "$value" "$@"
        value TLS_CA_FILE && set -- --tls-ca-cert-file "$value" "$@"
        value TLS_AUTH_CLIENTS && set -- --tls-auth-clients "$value" "$@"
    fi
    if value DISABLE_COMMANDS; then
        for command in $(echo "$value" | tr , ' '); do
            set -- --rename-command "$command" '' "$@"
        done
    fi
    value REPLICA_IP && set -- --replica-announce-ip "$value" "$@"
    value REPLICA_PORT && set -- --replica-announce-port "$value" "$@"
    if value REPLICATION_MODE; then
        mode=$value
        # A primary needs these as well, after a failover.
        primary PASSWORD && set -- --masterauth "$value" "$@"
        primary USER && set -- --masteruser "$value" "$@"
        value TLS_ENABLED && [ "$value" = yes ] && set -- --tls-replication yes "$@"
        case $mode in
        master | primary) ;;
        slave | replica)
            if value SENTINEL_HOST; then
                host=$value
                value SENTINEL_MASTER_NAME || value SENTINEL_PRIMARY_NAME || value=mymaster
                host=$value@$host
                value SENTINEL_PORT_NUMBER || value=26379
            elif primary HOST; then
                host=$value
                primary PORT_NUMBER || value=6379
            else
                log "a replica needs REDIS_MASTER_HOST or VALKEY_PRIMARY_HOST"
                exit 2
            fi
            set -- --replicaof "$host" "$value" "$@"
            ;;
        *)
            log "REPLICATION_MODE is $mode: write master, primary, slave or replica"
            exit 2
            ;;
        esac
    elif value SENTINEL_QUORUM || { primary HOST && primary SET; }; then
        # These are the variables of Bitnami's image for Sentinels.
        exec redis-sentinel
    fi
    set -- "$program" "$@"
fi

# New files are only for the user, unless the image is started with another mask.
[ "$(umask)" != 0022 ] || umask 0077

# The flags are words.
# shellcheck disable=SC2086
exec "$@" $REDIS_EXTRA_FLAGS $VALKEY_EXTRA_FLAGS
