#!/bin/sh
# Entry point of the image. It behaves like those of the images of Redis and Valkey. It chooses the directory and the user;
# the server reads all other variables (crates/server/settings/src/image).
#
#   no command, options, or FILE.conf   the server
#   redis-server …, valkey-server …     the server with these options, also as `aryavarth serve …`
#   another command                     that command
set -e

case "$0" in
*-sentinel/*) exec redis-sentinel ;;
esac

# If an explicit command is given, only the environment variables that protect the server apply.
export ARYAVARTH_IMAGE_VARIABLES="${ARYAVARTH_IMAGE_VARIABLES:-protections}"
case "${0##*/}:$*" in
run.sh:* | *: | *:redis-server | *:valkey-server)
    [ "$ARYAVARTH_IMAGE_VARIABLES" != protections ] || ARYAVARTH_IMAGE_VARIABLES=all
    ;;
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

# The shell's `test -w` does not know of read-only file systems.
can_write='probe=$(mktemp "$ARYAVARTH_DIR/.probe.XXXXXX" 2>/dev/null) && rm "$probe"'

# The data directory is the working directory, or the location used by the Bitnami images.
if [ -z "$ARYAVARTH_DIR" ]; then
    ARYAVARTH_DIR=.
    named=${REDIS_DATA_DIR:-$VALKEY_DATA_DIR} file=${REDIS_DATA_DIR_FILE:-$VALKEY_DATA_DIR_FILE}
    [ -n "$named" ] || [ -z "$file" ] || named=$(cat "$file")
    # Ignore a directory that does not exist. It may be a host path, and data written there would be lost with the container.
    if [ "$ARYAVARTH_IMAGE_VARIABLES" = all ] && [ -d "$named" ]; then
        ARYAVARTH_DIR=$named
    elif [ -d /bitnami ]; then
        ARYAVARTH_DIR=/bitnami/redis/data
        [ ! -d /bitnami/valkey ] || ARYAVARTH_DIR=/bitnami/valkey/data
        mkdir -p "$ARYAVARTH_DIR"
    fi
    export ARYAVARTH_DIR
fi

# When running as root, make the redis user the owner of the data and switch to it, unless capabilities are missing or that user
# cannot write there.
if [ "$(id -u)" = 0 ] && su -s /bin/sh redis -c true 2>/dev/null; then
    find "$ARYAVARTH_DIR" ! -user redis -exec chown -h redis:redis {} + 2>/dev/null || true
    if su -m -s /bin/sh redis -c "$can_write"; then
        exec su -m -s /bin/sh -- redis "$0" "$@"
    fi
    log "the user redis cannot write to $ARYAVARTH_DIR: the server runs as root"
fi

# A server without persistence chooses its own location for values, and must still see the RDB file in its directory.
keeps_nothing() {
    words=$(printf '<%s>' "$@")
    case "$words" in *'<--appendonly><no>'* | *'<--appendonly no>'*) ;; *) return 1 ;; esac
    case "$words" in *'<--save><>'* | *'<--save ""'*) ;; *) return 1 ;; esac
}

if ! keeps_nothing "$@" && ! eval "$can_write"; then
    for directory in /tmp /dev/shm; do
        if mkdir -p "$directory/redis" 2>/dev/null; then
            log "$ARYAVARTH_DIR cannot be written: the data is in $directory, and is lost when the container ends"
            ARYAVARTH_DIR=$directory/redis
            # Use small segments, because the fallback directory may have little space.
            export ARYAVARTH_SEGMENT_SIZE="${ARYAVARTH_SEGMENT_SIZE:-4mb}"
            break
        fi
    done
fi

# Make new files private to the user, unless the container was started with a custom umask.
[ "$(umask)" != 0022 ] || umask 0077

exec "$@"
