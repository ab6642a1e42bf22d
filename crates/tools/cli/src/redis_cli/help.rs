//! The texts of `--help` and `--version`.

pub const VERSION: &str = concat!("redis-cli 7.4.0 (Aryavarth ", env!("CARGO_PKG_VERSION"), ")");

pub const USAGE: &str = concat!(
    "redis-cli 7.4.0 (Aryavarth ",
    env!("CARGO_PKG_VERSION"),
    ")\n",
    "\
Usage: redis-cli [OPTIONS] [cmd [arg [arg ...]]]
  -h <hostname>      Server host name (default: 127.0.0.1).
  -p <port>          Server port (default: 6379).
  -s <socket>        Connect to this Unix socket instead.
  -t <timeout>       Seconds in which the server must accept the connection.
  -a <password>      Log in with this password. Without -a, it comes from
                     REDISCLI_AUTH or VALKEYCLI_AUTH, which other users cannot see.
  --user <username>  Log in as this user; only with a password.
  --pass <password>  The same as -a.
  --askpass          Ask for the password.
  -u <uri>           Server URL: redis://user:password@host:port/database
  -r <repeat>        Send the command this many times; -1 repeats forever.
  -i <interval>      Seconds between repetitions, also a fraction such as 0.1.
                     Also used by --stat, --latency, and after every 100 SCAN commands.
  -n <db>            Select this database first.
  -2, -3             Start in RESP2 or RESP3.
  -x                 Read the last argument from standard input.
  -X <tag>           Read the argument <tag> from standard input.
  -d <delimiter>     Delimiter between values for --raw (default: newline).
  -D <delimiter>     Delimiter between replies for --raw (default: newline).
  -c                 Follow the redirections of a cluster.
  -e                 Exit with 1 at the first error reply.
  --tls              Connect with TLS.
  --cacert <file>    Certificate authorities to verify the server with.
  --cacertdir <dir>  Directory with certificate authorities.
                     Default: those of the operating system.
  --sni <host>       Name of the server for TLS, if it is not the hostname.
  --insecure         Accept any certificate.
  --cert <file>      Client certificate.
  --key <file>       Private key of the client certificate.
  --raw              Unformatted replies (default if the output is not a terminal).
  --no-raw           Formatted replies, even if the output is not a terminal.
  --quoted-input     Arguments are quoted strings.
  --csv              Replies as CSV.
  --json             Replies as JSON (with RESP3, unless -2 is given).
  --quoted-json      Like --json, in ASCII.
  --stat             Print statistics continuously.
  --latency          Measure the round-trip time of PING, in milliseconds.
  --latency-history  Like --latency, but start over every 15 seconds (or -i).
  --replica          Print the commands that the server sends to replicas.
  --rdb <file>       Save the data as an RDB file; - is standard output.
  --functions-rdb <file> Like --rdb, but save only the function libraries.
  --pipe             Bulk-load commands in the Redis protocol from standard input.
  --pipe-timeout <n> Fail if no reply arrives for <n> seconds after all data was
                     sent (default: 30; 0 waits forever).
  --bigkeys          Find the keys with the most elements.
  --memkeys          Find the keys that use the most memory.
  --memkeys-samples <n> Like --memkeys, sampling <n> elements per collection.
  --hotkeys          Find the keys that are used most. Needs an LFU policy.
  --scan             Print all keys.
  --pattern <pat>    Pattern for --scan, --bigkeys, --memkeys and --hotkeys.
  --quoted-pattern <pat> Like --pattern, but given as a quoted string.
  --count <n>        Number of keys to request with each SCAN.
  --eval <file>      Run a Lua script: --eval FILE KEY ... , ARGUMENT ...
  --cluster <command> [args...]  See --cluster help.
  --no-auth-warning  Do not warn about a password on the command line.
  --help             Print this help.
  --version          Print the version.

Without a command, redis-cli reads commands from standard input, or shows a prompt.
"
);
