# Runs a server until standard input is closed, removes a scratch directory, and exits with the
# server's status.
#
#   sh supervise.sh SCRATCH SERVER [OPTION…]
#
# The application holds the other end of the pipe. The kernel closes it however the application
# ends, even by SIGKILL, so the server is never orphaned.
# shellcheck shell=sh
scratch=$1
shift
# The shell redirects the standard input of background jobs to /dev/null.
exec 3<&0
"$@" 3<&- &
server=$!
{ read -r _ <&3; kill "$server"; } &
watcher=$!
wait "$server"
status=$?
{ kill "$watcher"; wait "$watcher"; } 2>/dev/null
command -p rm -rf -- "$scratch"
exit "$status"
