//! The usage examples shown in each subcommand's `--help`.

pub const SET: &str = "\
Examples:
  aryavarth set username john
  aryavarth set session:7 token --ttl 30m
  aryavarth set photo --file photo.jpg
  date | aryavarth set built -
  aryavarth set lock me --if-absent || echo taken";

pub const GET: &str = "\
Examples:
  aryavarth get username
  aryavarth get photo --output photo.jpg
  aryavarth get username --json
  aryavarth --addr 127.0.0.1:6379 get username";

pub const RM: &str = "\
Examples:
  aryavarth rm username
  aryavarth rm session:7 session:8";

pub const LIST: &str = "\
Examples:
  aryavarth list
  aryavarth list --prefix session: --values
  aryavarth list --limit 10 --json
  aryavarth --keyspace events list --from 2026-12-20 --to 2026-12-21
  aryavarth --keyspace events list --reverse --limit 1";

pub const COUNT: &str = "\
Examples:
  aryavarth count
  aryavarth count --prefix session:
  aryavarth --keyspace events count --from 2026-12-20";

pub const KEYSPACES: &str = "\
Examples:
  aryavarth --dir store keyspaces
  aryavarth --dir store keyspaces create events --ordered
  aryavarth --dir store --keyspace events set 2026-12-20/17 started
  aryavarth --dir store keyspaces drop events";

pub const STATS: &str = "\
Examples:
  aryavarth --dir store stats
  aryavarth --dir store stats --json | jq .live_bytes";

pub const VERIFY: &str = "\
Examples:
  aryavarth --dir store verify && echo intact
  aryavarth --dir /backups/monday verify";

pub const COMPACT: &str = "\
Examples:
  aryavarth --dir store compact
  aryavarth --dir store compact --budget 64MiB";

pub const BACKUP: &str = "\
A backup contains all databases, functions and expiry times. A server keeps serving reads and writes
during the backup, and each shard is copied as a point-in-time snapshot. With --dir, no other
process may have the store open. Only a backup made with --hard-links preserves an application's
keyspaces and can be restored without aryavarth-server.

Examples:
  aryavarth --addr 10.0.0.1:6379 backup /backups/monday
  aryavarth --addr 10.0.0.1:6379 backup 's3://backups/monday?region=eu-west-1'
  aryavarth --dir data backup --hard-links /backups/before-upgrade";

pub const RESTORE: &str = "\
Restoring to a server or a cluster is atomic: either the whole backup is applied or none of it.
Clients can read, but not write, while the restore is running.

Examples:
  aryavarth --dir /var/lib/new restore /backups/monday
  aryavarth --addr 10.0.0.1:6379 restore /backups/monday --replace
  aryavarth --dir /var/lib/new restore s3://backups/shop --until 2026-12-21T10:15:00Z";

pub const BACKUPS: &str = "\
Shows the full backups and the times that can be restored. Credentials are read from the
environment, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.

Examples:
  aryavarth backups /backups/monday
  aryavarth backups s3://backups/shop";

pub const IMPORT: &str = "\
Examples:
  aryavarth --dir store import users.jsonl
  aryavarth --dir store import words.txt     # the first line is the value of key 1, and so on
  sort users.tsv | aryavarth --dir store import - --format tsv
  aryavarth --dir store import users.tsv --durability os && aryavarth --dir store verify
  aryavarth --addr 127.0.0.1:6379 import users.jsonl
  aryavarth --dir store import dump.rdb
  aryavarth --dir store import --from redis://127.0.0.1:6379
  aryavarth --dir store import --from redis://127.0.0.1:6379/2 --match 'session:*'

An import from a Redis or Valkey RDB file, or from a running server (--from), copies keys of all
types, their expiry times, and function libraries. Database numbers are preserved. Keys of module
types are skipped with a warning, or with exit code 9 if --strict is given. Keys that are too long
or that the target rejects are listed, and the exit code is 9 unless --skip-unreadable is given.
You can pass the source's password in ARYAVARTH_FROM_PASSWORD.

With --from, clients can keep using the source, and the keys that they modify are copied again.
Stop the clients before the import finishes; it waits 10 seconds for writes to cease. If writes
continue, or if the source does not report changes (Redis 5), the copy is missing writes and the
exit code is 7.";

pub const MIGRATE: &str = "\
Examples:
  aryavarth migrate redis://old:6379 --to new:6379 --check
  aryavarth migrate redis://old:6379 --to new:6379
  aryavarth migrate finish --to new:6379

The new server becomes a replica of the old one, which keeps serving its clients. This command exits
once the replica has caught up, and is safe to interrupt and run again. Replication continues until
`migrate finish`. The new server must be able to reach the old one at the address in the URL. You
can pass the old server's password in ARYAVARTH_FROM_PASSWORD.";

pub const CHANGES: &str = "\
Examples:
  aryavarth changes --from now
  aryavarth changes --prefix user: --json
  aryavarth changes --addr a:6379,b:6379 --from 1798265371204-3

Requires the changes-keep setting on the server. Each line contains a position, a database, and the
change as a Redis command. To resume later, pass the last position that you processed to --from.
The command reconnects after a restart or a failover, and fails if changes are missing.";

pub const EXPORT: &str = "\
Examples:
  aryavarth --dir store export all.jsonl
  aryavarth --dir store export - --format tsv | sort
  aryavarth --dir store export saved.jsonl --skip-damaged

To move all databases to Redis 7 or Valkey, export them to dump.rdb and start Redis with that file
in its directory. To copy data into a running server, export it to all.jsonl and then run
`aryavarth --addr HOST:PORT import all.jsonl`.";

pub const LOG: &str = "\
Examples:
  aryavarth --dir store log | tail
  aryavarth --dir store log --physical --limit 1";

pub const COMPLETIONS: &str = "\
Examples:
  aryavarth completions bash > ~/.local/share/bash-completion/completions/aryavarth
  aryavarth completions zsh > ~/.zfunc/_aryavarth
  aryavarth completions fish > ~/.config/fish/completions/aryavarth.fish";

pub const CLI: &str = "\
At the prompt, TAB completes the names of commands, grey text shows their arguments, `help SET`
describes a command, and `3 PING` sends it three times. The history is saved in
$XDG_STATE_HOME/aryavarth/history (or ~/.local/state), without lines that contain passwords.

Without a terminal, each line of standard input is a command, and replies are printed unformatted.
The exit code is 1 if a reply was an error.

Examples:
  aryavarth cli
  aryavarth --addr db.example:6379 cli SET username john EX 60
  aryavarth cli -h db.example -p 7000 -n 2 --scan --pattern 'user:*'
  aryavarth cli --repeat forever --interval 1s INFO keyspace
  aryavarth cli -x SET photo < photo.jpg
  printf 'SET a 1\\nGET a\\n' | aryavarth cli
  aryavarth --json cli -3 HELLO 3";

pub const CLUSTER_FORK: &str = "\
Examples:
  aryavarth cluster fork /mnt/snapshot
  aryavarth cluster fork /mnt/snapshot-1 /mnt/snapshot-2 /mnt/snapshot-3";

pub const CLUSTER_START: &str = "\
Examples:
  aryavarth cluster start --nodes 3 --dir /tmp/c
  aryavarth cli --addr 127.0.0.1:7001 set user:1 alice
  aryavarth cluster status --addr 127.0.0.1:7002";
