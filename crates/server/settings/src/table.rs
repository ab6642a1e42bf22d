//! The table of all settings: name, description, default, bounds, unit, and whether the setting can
//! be changed while the server runs. The doc comments are the descriptions in `--help` and in the
//! documentation.

use std::net::SocketAddr;
use std::path::PathBuf;

use aryavarth::Durability;
use aryavarth::limits::{MAX_KEY_LENGTH, MAX_SEGMENT_SIZE, MAX_VALUE_LENGTH, MIN_SEGMENT_SIZE};
use aryavarth_topology::{Address, Zone};

use super::declare::{bounds, settings};
use super::error::Origins;
use super::kind::Kind;
use super::redis::RedisOptions;
use super::setting::{Bounds, Reach, Section, Setting};
use super::types::{
    AofFolder, AofName, BindAddress, Bytes, ChannelsOfNewUsers, ClientCertificates, Compression,
    ConsoleReach, DisklessLoad, EnabledFor, EvictionPolicy, FileMode, HostName, KeyEvents,
    LogFormat, LogLevel, MasterName, Microseconds, Milliseconds, OnCorruption, OnTimeout,
    OutputLimits, Percentiles, RdbFormat, RdbName, Reads, ReplicaFormat, ReplicaReads, Routing,
    SavePoints, Seconds, Secret, Share, ShutdownFlags, Source, Span, Switch, TlsVersion, UserLine,
};

/// The maximum of many numbers in Redis.
const MAX_INT: i64 = i32::MAX as i64;

settings! {
    Network {
        /// Addresses to listen on; an address with a leading `-` is skipped if the machine lacks it
        "bind" bind: Vec<BindAddress> = BindAddress::loopback(), Restart;
        /// Port for connections without TLS; 0 for none
        "port" port: u16 = 6379, [0, 65_535] "", Restart;
        /// Port for connections with TLS; 0 for none
        "tls-port" tls_port: u16 = 0, [0, 65_535] "", Restart;
        /// Maximum number of connections that wait to be accepted; the operating system may have a
        /// lower limit
        "tcp-backlog" tcp_backlog: u32 = 511, [1, 65_535] "connections", Restart;
        /// Idle time after which TCP checks whether the client still exists; 0 for never
        "tcp-keepalive" tcp_keepalive: Seconds = Seconds(300), [0, 32_767] "seconds", Live;
        /// Idle time after which a client is disconnected; 0 for never
        "timeout" timeout: Seconds = Seconds(0), [0, MAX_INT] "seconds", Live;
        /// Maximum number of clients
        "maxclients" maxclients: u32 = 10_000, [1, 1_000_000] "clients", Live;
        /// Number of threads that serve connections; 0 for a number that suits the machine
        "io-threads" io_threads: u32 = 0, [0, 128] "threads", Restart;
        /// Whether to refuse clients from other machines as long as the default user needs no
        /// password
        "protected-mode" protected_mode: Switch = Switch::Yes, Live;
        /// Path of an additional Unix socket to listen on
        "unixsocket" unixsocket: Option<PathBuf> = None, Restart;
        /// Permissions of the Unix socket; 0 keeps those that the operating system sets
        "unixsocketperm" unixsocketperm: FileMode = FileMode(0), Restart;
    }
    Security {
        /// Password of the default user; empty for none
        "requirepass" requirepass: Secret = Secret::new(""), Live;
        /// File with the users and their permissions
        "aclfile" aclfile: Option<PathBuf> = None, Restart;
        /// Users and their permissions, in the notation of `ACL SETUSER`, if there is no `aclfile`
        "user" user: Vec<UserLine> = Vec::new(), FileOnly;
        /// Certificate of the server, followed by intermediate certificates, in PEM
        "tls-cert-file" tls_cert_file: Option<PathBuf> = None, Live;
        /// Private key of the certificate, in PEM, without a password
        "tls-key-file" tls_key_file: Option<PathBuf> = None, Live;
        /// Certificate authorities that may sign the certificates of clients, in PEM
        "tls-ca-cert-file" tls_ca_cert_file: Option<PathBuf> = None, Live;
        /// Whether clients must present a certificate when they connect with TLS
        "tls-auth-clients" tls_auth_clients: ClientCertificates = ClientCertificates::Yes, Live;
        /// Accepted versions of TLS
        "tls-protocols" tls_protocols: Vec<TlsVersion> =
            vec![TlsVersion::V12, TlsVersion::V13], Live;
        /// Time in which a client must log in, if it needs a password; 0s for no limit
        "auth-timeout" auth_timeout: Span =
            Span(std::time::Duration::from_secs(60)), [0, 86_400_000] "", Live;
        /// Channels that new users may use: allchannels, resetchannels (none)
        "acl-pubsub-default" acl_pubsub_default: ChannelsOfNewUsers =
            ChannelsOfNewUsers::None, Live;
        /// Maximum number of entries in `ACL LOG`
        "acllog-max-len" acllog_max_len: u32 = 128, [0, 1_000_000] "entries", Live;
    }
    Limits {
        /// Maximum length of an argument
        "proto-max-bulk-len" proto_max_bulk_len: Bytes =
            Bytes(512 << 20), [1 << 20, 2 << 30] "", Live;
        /// Maximum memory for the incomplete and queued requests of a client
        "client-query-buffer-limit" client_query_buffer_limit: Bytes =
            Bytes(1 << 30), [1 << 20, 2 << 30] "", Live;
        /// Maximum number of arguments of a command, including its name
        "max-arguments" max_arguments: u32 = 1 << 20, [16, MAX_INT] "arguments", Live;
        /// Maximum length of an inline command
        "max-inline-length" max_inline_length: Bytes =
            Bytes(64 << 10), [1 << 10, 64 << 20] "", Live;
        /// Size of unsent replies at which a client is disconnected: HARD at once, SOFT after
        /// SECONDS; 0 for no limit; pubsub is for subscribers and `MONITOR`
        "client-output-buffer-limit" client_output_buffer_limit: OutputLimits =
            OutputLimits::DEFAULT, Live;
        /// Maximum memory for the buffers of all clients; above it, the clients with the largest
        /// buffers are disconnected; 0 for a quarter of the memory that the process can use, or less
        /// while files fill it; 5% for a part of `maxmemory`
        "maxmemory-clients" maxmemory_clients: Share = Share::Size(Bytes(0)), [0, i64::MAX] "", Live;
        /// Maximum number of commands between `MULTI` and `EXEC`
        "max-multi-commands" max_multi_commands: u32 = 1 << 20, [1, MAX_INT] "commands", Live;
        /// Maximum number of keys that the server remembers for client-side caching; 0 for no limit
        "tracking-table-max-keys" tracking_table_max_keys: u32 =
            1_000_000, [0, MAX_INT] "keys", Live;
        /// CPU time after which a script counts as too long: others that need its keys get `-BUSY`
        "busy-reply-threshold" busy_reply_threshold: Milliseconds =
            Milliseconds(5000), [0, i64::MAX] "milliseconds", Live;
        /// Maximum memory of the scripts of a thread
        "script-memory-limit" script_memory_limit: Bytes = Bytes(256 << 20), [8 << 20, 64 << 30] "", Live;
        /// Maximum memory of all search indexes; above it, a large index fails; 0 for half of the
        /// memory that the process can use
        "search-max-memory" search_max_memory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Memory of the recent changes of a search index, above which they are written to its files
        "search-buffer-size" search_buffer_size: Bytes = Bytes(8 << 20), [1 << 10, 64 << 20] "", Live;
        /// Duration after which a search fails if it has no `TIMEOUT`, or if others wait for it; 0 for no limit
        "search-timeout" search_timeout: Milliseconds =
            Milliseconds(30_000), [0, i64::MAX] "milliseconds", Live;
        /// Whether this node builds search indexes; without them, searches fail, and definitions can still
        /// be changed
        "search-indexing" search_indexing: Switch = Switch::Yes, Restart;
        /// Syntax of a search without `DIALECT`
        "search-default-dialect" search_default_dialect: u32 = 1, [1, 4] "", Live;
        /// Reply to a search after its timeout: fail (an error), return (no results, with a warning in RESP3)
        "search-on-timeout" search_on_timeout: OnTimeout = OnTimeout::Fail, Live;
        /// Minimum length of a word or tag with `*` in a query; a shorter one matches nothing
        "search-min-prefix" search_min_prefix: usize = 2, [1, i64::MAX] "bytes", Live;
        /// Maximum number of words or tags that a pattern matches in each field; further ones are left out
        "search-max-prefix-expansions" search_max_prefix_expansions: usize =
            MAX_INT as usize, [1, i64::MAX] "", Live;
        /// Maximum number of results that `LIMIT` can reach in `FT.SEARCH`; -1 for no limit
        "search-max-search-results" search_max_search_results: i64 = 1_000_000, [-1, i64::MAX] "", Live;
        /// Maximum number of rows that `FT.AGGREGATE` returns; -1 for no limit
        "search-max-aggregate-results" search_max_aggregate_results: i64 = -1, [-1, i64::MAX] "", Live;
        /// Maximum duration for which the cursor of an aggregation may be idle
        "search-cursor-max-idle" search_cursor_max_idle: Milliseconds =
            Milliseconds(300_000), [1, i64::MAX] "milliseconds", Live;
    }
    Store {
        /// Directory of the store
        "dir" dir: PathBuf = PathBuf::from("."), Restart;
        /// What an acknowledged write survives: always (power cut), interval:TIME (process death; a
        /// power cut loses at most TIME), os (process death)
        "durability" durability: Durability = Durability::Always, Live;
        /// Size of a log file; up to the same size is reserved on the disk for compaction
        "segment-size" segment_size: Bytes =
            Bytes(64 << 20), [MIN_SEGMENT_SIZE as i64, MAX_SEGMENT_SIZE as i64] "", Restart;
        /// Part of the log that may be garbage before compaction starts on a busy server
        "compaction-trigger" compaction_trigger: u8 = 25, [5, 90] "percent", Restart;
        /// Maximum rate at which compaction reads and writes, in total
        "compaction-budget" compaction_budget: Bytes =
            Bytes(128 << 20), [64 << 10, i64::MAX] "a second", Restart;
        /// When compaction compresses values: auto (while the log is larger than the memory budget), always,
        /// never; earlier releases cannot open a store that had compressed values
        "compression" compression: Compression = Compression::Auto, Restart;
        /// Amount of written data after which a checkpoint of the index is saved; smaller values
        /// speed up the next start; 128mb in a cluster, where other nodes serve meanwhile
        "checkpoint-interval" checkpoint_interval: Bytes =
            Bytes(32 << 20), [4 << 10, i64::MAX] "", Restart;
        /// Memory for the old versions of keys that change during a save or a backup; above it, a save
        /// fails, and a backup reads a copy of the store; 0 for a quarter of the memory
        "snapshot-memory" snapshot_memory: Bytes = Bytes(0), [0, i64::MAX] "", Restart;
        /// Memory for caching records, in the page cache and in the server; if the log is larger, hot
        /// records are cached singly; 0 for what is left of the container's or the machine's memory
        "memory-budget" memory_budget: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Memory for the index, which has an entry for each key and each record of a large
        /// collection; above it, a cache evicts keys, and other servers refuse commands that store
        /// something; 0 for what the container or the machine can spare
        "index-memory" index_memory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Maximum length of a key
        "max-key-length" max_key_length: Bytes =
            Bytes(MAX_KEY_LENGTH as u64),
            [1, MAX_KEY_LENGTH as i64] "", Restart;
        /// Maximum length of a value; in a cluster at most 64 MiB
        "max-value-length" max_value_length: Bytes =
            Bytes(MAX_VALUE_LENGTH as u64), [0, MAX_VALUE_LENGTH as i64] "", Restart;
        /// Maximum size of all current keys and values of this server; above it, keys are evicted by
        /// `maxmemory-policy`; 0 for no limit
        "maxmemory" maxmemory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Which keys are evicted above `maxmemory`: of all keys (allkeys) or only of those that expire
        /// (volatile), those that were not used for long (lru), that are rarely used (lfu), that expire
        /// soon (ttl), or any (random); noeviction refuses commands that store something with `-OOM`
        "maxmemory-policy" maxmemory_policy: EvictionPolicy = EvictionPolicy::NoEviction, Live;
        /// How long `CHANGES` can read a change; 0s records no changes. Give all nodes the same time
        "changes-keep" changes_keep: Span = Span(std::time::Duration::ZERO), [0, 2_592_000_000] "", Restart;
        /// Where backups are written: s3://BUCKET/PREFIX, gs://…, az://… or file:///DIRECTORY; see
        /// docs/backups.md. Without `changes-keep`, changes are then kept for an hour
        "backup-to" backup_to: Secret = Secret::new(""), Restart;
        /// Time between two full backups
        "backup-every" backup_every: Span = Span(std::time::Duration::from_secs(86_400)), [1_000, 31_536_000_000] "", Restart;
        /// Maximum age of a write that is not in the backup yet
        "backup-lag" backup_lag: Span = Span(std::time::Duration::from_secs(60)), [300, 1_800_000] "", Restart;
        /// How far back a restore can go; older backups are removed
        "backup-keep" backup_keep: Span = Span(std::time::Duration::from_secs(604_800)), [1_000, 315_360_000_000] "", Restart;
        /// What replicas get: auto refuses a replica that may lose deadlines of hash fields or idempotent
        /// producers; redis-7.4 sends the deadlines to all, redis-8.6 both; redis-7 drops both;
        /// redis-6 also drops functions and some counters of streams
        "replica-format" replica_format: ReplicaFormat = ReplicaFormat::Auto, Live;
        /// Whether each Redis that follows this server has the modules for its values, such as Bloom
        /// filters; if not, it is refused while there are such values
        "replicas-have-modules" replicas_have_modules: Switch = Switch::No, Live;
        /// Who can load the RDB file: auto is the oldest Redis that keeps all data, or Valkey 9 if that
        /// wrote the last file; redis-7 drops deadlines of hash fields; valkey-9 also applies to `DUMP`
        "rdb-format" rdb_format: RdbFormat = RdbFormat::Auto, Live;
        /// Whether the load of the data of a Redis skips what cannot be read or stored here, instead of
        /// stopping the server
        "skip-unreadable" skip_unreadable: Switch = Switch::No, Live;
        /// Whether a store is kept when files of Redis replace it, and the files of a Redis when a save
        /// replaces them; with no, they are removed, as in Redis
        "keep-replaced-data" keep_replaced_data: Switch = Switch::Yes, Live;
        /// Number of databases that clients can select; in a cluster at most 16
        "databases" databases: u16 = 16, [1, 16384] "", Restart;
    }
    Cluster {
        /// Whether the server is a node of a cluster
        "cluster" cluster: Switch = Switch::No, Restart;
        /// Whether the server is a node of a replicated server: nodes that behave as one Redis, without
        /// slots; implies `cluster`
        "replicated" replicated: Switch = Switch::No, Restart;
        /// Whether this node applies cluster-wide settings, and hides the users that the cluster does
        /// not know; switch it off to end a lockout
        "cluster-wide-settings" cluster_wide_settings: Switch = Switch::Yes, Restart;
        /// Address at which other nodes reach this node, and from which it connects to them;
        /// `--peer-addr` is the same
        "peer-address" peer_address: Option<SocketAddr> = None, Restart;
        /// Peer addresses of all nodes, this one among them: the node joins their cluster, or waits
        /// for `aryavarth cluster init`. One member is enough to join a cluster that exists
        "join" join: Vec<Address> = Vec::new(), Restart;
        /// Address at which clients reach this node, if it is not the first of `bind` with `port`
        "announce-address" announce_address: Option<Address> = None, Restart;
        /// Failure domain of this node, such as a rack; replicas are spread over zones
        "zone" zone: Option<Zone> = None, Restart;
        /// Zone whose nodes lead all shards while they can; set it for all nodes
        "leader-zone" leader_zone: Option<Zone> = None, Live;
        /// Size of the live records of a shard above which it is split; 0 for never
        "shard-split-size" shard_split_size: Bytes = Bytes(8 << 30), [0, i64::MAX] "", Live;
        /// Commands per second above which a shard is split, if they last for `balance-period`; 0
        /// for never
        "shard-split-load" shard_split_load: u32 = 50_000, [0, 1_000_000_000] "commands", Live;
        /// Time for which a load or an uneven spread of data must last before the cluster reacts
        "balance-period" balance_period: Span =
            Span(std::time::Duration::from_secs(60)), [1000, 86_400_000] "", Live;
        /// File with the secret that all nodes of the cluster share; required if clients are restricted
        "cluster-secret-file" cluster_secret_file: Option<PathBuf> = None, Restart;
        /// Certificate that this node presents to other nodes, in PEM; without one, only the secret
        /// authenticates nodes
        "peer-tls-cert-file" peer_tls_cert_file: Option<PathBuf> = None, Live;
        /// Private key of that certificate, in PEM, without a password
        "peer-tls-key-file" peer_tls_key_file: Option<PathBuf> = None, Live;
        /// Certificate authorities that may sign the certificates of other nodes, in PEM
        "peer-tls-ca-cert-file" peer_tls_ca_cert_file: Option<PathBuf> = None, Live;
        /// How to handle commands for shards that other nodes lead: redirect (clients must support
        /// Redis Cluster), forward (for clients without cluster support)
        "routing" routing: Routing = Routing::Redirect, Live;
        /// A further port, for clients without cluster support: it forwards whatever `routing` says,
        /// and every node of a replicated server reports `master` there. It has TLS if `tls-port` is set; 0 for none
        "forward-port" forward_port: u16 = 0, [0, 65_535] "", Restart;
        /// How a leader makes sure that it still leads before it answers a read: lease (relies on
        /// clocks that run at about the same rate), read-index (asks a majority)
        "reads" reads: Reads = Reads::Lease, Live;
        /// Which node of a replicated server answers reads that reach a follower: leader, local (the
        /// follower, until the client writes; its data may be as old as `replica-max-staleness`)
        "replica-reads" replica_reads: ReplicaReads = ReplicaReads::Leader, Live;
        /// Maximum age of data that a follower returns after `READONLY`, unless the client sets
        /// another limit
        "replica-max-staleness" replica_max_staleness: Span =
            Span(std::time::Duration::from_secs(1)), [0, 86_400_000] "", Live;
        /// Scales all timeouts between nodes; use at least twice the longest round trip. A failed leader
        /// is replaced after one to two times this
        "cluster-timeout" cluster_timeout: Span =
            Span(std::time::Duration::from_secs(1)), [500, 10_000] "", Restart;
        /// Time without a heartbeat after which a node counts as lost and its replicas are rebuilt
        /// on other nodes; 0s for never
        "node-lost-after" node_lost_after: Span =
            Span(std::time::Duration::from_secs(600)), [0, 86_400_000] "", Live;
        /// Time after which the cluster finalizes an upgrade and cannot go back, counted from the
        /// last restart of any node; 0s for never
        "finalize-after" finalize_after: Span =
            Span(std::time::Duration::from_secs(604_800)), [0, 2_592_000_000] "", Live;
        /// Most entries that a Raft log keeps for a follower, while a snapshot would be larger
        "raft-log-keep" raft_log_keep: u32 = 100_000_000, [0, 100_000_000] "entries", Live;
        /// Time in which a node checks all records, and compares replicas; 0s for never
        "scrub-period" scrub_period: Span =
            Span(std::time::Duration::from_secs(604_800)), [0, 2_592_000_000] "", Live;
        /// What a node does if it cannot repair a corrupt store in place: replace (it becomes a new
        /// node, which copies the data from other nodes), stop
        "on-damage" on_damage: OnCorruption = OnCorruption::Replace, Live;
        /// Port at which a node of a replicated server answers as a Redis Sentinel, usually 26379; 0
        /// for none
        "sentinel-port" sentinel_port: u16 = 0, [0, 65_535] "", Restart;
        /// Names under which clients ask the Sentinel port for the leader
        "sentinel-name" sentinel_name: Vec<MasterName> = MasterName::usual(), Restart;
        /// Password of the Sentinel port; if empty, the port answers all clients, and accepts any
        /// password
        "sentinel-password" sentinel_password: Secret = Secret::new(""), Live;
        /// Address at which clients reach the Sentinel port, if it is not the host of
        /// `announce-address` with `sentinel-port`
        "sentinel-announce-address" sentinel_announce_address: Option<Address> = None, Restart;
        /// Maximum number of connections to the Sentinel port; a further one replaces an idle one
        "sentinel-maxclients" sentinel_maxclients: u32 = 4096, [1, 100_000] "clients", Restart;
    }
    Observation {
        /// Address of the admin endpoint with health, metrics and status; empty for none
        "admin-address" admin_address: Option<SocketAddr> =
            Some(SocketAddr::from(([127, 0, 0, 1], 9121))), Restart;
        /// Public host names under which the admin endpoint can be reached; addresses and local
        /// names always work
        "admin-hosts" admin_hosts: Vec<HostName> = Vec::new(), Live;
        /// Who can open the console: all who reach the admin endpoint, local (browsers on this
        /// machine, or behind a forwarded port), none
        "admin-console" admin_console: ConsoleReach = ConsoleReach::All, Restart;
        /// Changes of keys that clients can subscribe to, as letters of Redis: K or E, and classes
        /// such as A for all
        "notify-keyspace-events" notify_keyspace_events: KeyEvents = KeyEvents::NONE, Live;
        /// Lowest level of messages that are logged
        "log-level" log_level: LogLevel = LogLevel::Info, Live;
        /// File for the log; empty for standard error. It is opened for each message, so that it can be
        /// renamed at any time
        "logfile" logfile: Option<PathBuf> = None, Restart;
        /// Format of the log: text, or one JSON object per line
        "log-format" log_format: LogFormat = LogFormat::Text, Restart;
        /// Duration from which a command is recorded in `SLOWLOG`; -1 for never
        "slowlog-log-slower-than" slowlog_log_slower_than: Microseconds =
            Microseconds(10_000), [-1, i64::MAX] "microseconds", Live;
        /// Maximum number of entries in `SLOWLOG`
        "slowlog-max-len" slowlog_max_len: u32 = 128, [0, 1_000_000] "entries", Live;
        /// Duration from which an event is recorded for `LATENCY`; 0 for never
        "latency-monitor-threshold" latency_monitor_threshold: Milliseconds =
            Milliseconds(0), [0, i64::MAX] "milliseconds", Live;
        /// Whether `LATENCY HISTOGRAM` and `INFO latencystats` show how long commands take
        "latency-tracking" latency_tracking: Switch = Switch::Yes, Live;
        /// Percentiles that `INFO latencystats` shows
        "latency-tracking-info-percentiles" latency_tracking_info_percentiles: Percentiles =
            Percentiles(vec![50.0, 99.0, 99.9]), Live;
    }
    Replication {
        /// Host and port of a Redis that this server follows, until its clients move here
        "replicaof" replicaof: Option<Source> = None, Restart;
        /// User that logs in at the followed Redis; empty for its default user
        "masteruser" masteruser: String = String::new(), Live;
        /// Password of that user
        "masterauth" masterauth: Secret = Secret::new(""), Live;
        /// Whether the connection to the followed Redis uses TLS
        "tls-replication" tls_replication: Switch = Switch::No, Live;
        /// Certificate for that connection, in PEM; empty for `tls-cert-file`
        "tls-client-cert-file" tls_client_cert_file: Option<PathBuf> = None, Live;
        /// Private key of that certificate, in PEM, without a password
        "tls-client-key-file" tls_client_key_file: Option<PathBuf> = None, Live;
        /// Host under which the followed Redis lists this server; empty for that of the connection
        "replica-announce-ip" replica_announce_ip: String = String::new(), Live;
        /// Port under which it lists this server; 0 for `port`, or else `tls-port`
        "replica-announce-port" replica_announce_port: u16 = 0, [0, 65_535] "", Live;
        /// Whether a replica answers while its link is down or a snapshot arrives; if not, clients get
        /// `-MASTERDOWN`, also from the nodes of a sharded cluster that do not have the link
        "replica-serve-stale-data" replica_serve_stale_data: Switch = Switch::Yes, Live;
        /// Silence after which the server stops waiting for a followed Redis, a replica, or the
        /// client of a restore
        "repl-timeout" repl_timeout: Seconds = Seconds(60), [1, MAX_INT] "seconds", Live;
        /// With `swapdb`, a replica keeps its old data even if a snapshot only fits on the disk without it
        "repl-diskless-load" repl_diskless_load: DisklessLoad = DisklessLoad::Disabled, Live;
        /// Time between two heartbeats to the replicas that follow this server with `PSYNC`
        "repl-ping-replica-period" repl_ping_replica_period: Seconds =
            Seconds(10), [1, MAX_INT] "seconds", Live;
        /// Size of the recent changes from which such a replica can resume without a full copy
        "repl-backlog-size" repl_backlog_size: Bytes = Bytes(1 << 20), [1, i64::MAX] "", Live;
        /// How long these changes are collected after the last replica has left; 0 for no limit
        "repl-backlog-ttl" repl_backlog_ttl: Seconds = Seconds(3600), [0, i64::MAX] "seconds", Live;
        /// Number of such replicas below which writes get `-NOREPLICAS`; no effect in a sharded cluster
        "min-replicas-to-write" min_replicas_to_write: u32 = 0, [0, MAX_INT] "replicas", Live;
        /// Silence after which a replica no longer counts for that number; 0 switches the check off
        "min-replicas-max-lag" min_replicas_max_lag: Seconds = Seconds(10), [0, MAX_INT] "seconds", Live;
        /// How long a single server that stops pauses writes and waits for such replicas; 0 for not at all
        "shutdown-timeout" shutdown_timeout: Seconds = Seconds(10), [0, MAX_INT] "seconds", Live;
        /// Options of `SHUTDOWN` that apply to the signal SIGTERM
        "shutdown-on-sigterm" shutdown_on_sigterm: ShutdownFlags = ShutdownFlags::default(), Live;
        /// The same for SIGINT
        "shutdown-on-sigint" shutdown_on_sigint: ShutdownFlags = ShutdownFlags::default(), Live;
        /// When a single or replicated server writes its RDB file; if this is not set and the file
        /// exists, 3600 1 300 100 60 10000
        "save" save: SavePoints = SavePoints::default(), Live;
        /// Name of the RDB file in `dir`
        "dbfilename" dbfilename: RdbName = RdbName("dump.rdb".to_owned()), Live;
    }
    Compatibility {
        /// Whether the program `redis-server` continues in the background
        "daemonize" daemonize: Switch = Switch::No, Restart;
        /// File to which the program `redis-server` writes its process id
        "pidfile" pidfile: Option<PathBuf> = None, Restart;
        /// Port of the program `redis-server` for other nodes; 0 for 10000 above that for clients
        "cluster-port" cluster_port: u16 = 0, [0, 65_535] "", Restart;
        /// Which clients may send `DEBUG`, which cannot crash this server
        "enable-debug-command" enable_debug_command: EnabledFor = EnabledFor::All, Restart;
        /// Which clients may change `dbfilename`; yes also lets other machines send `BGSAVE TO` with a
        /// path outside `dir`
        "enable-protected-configs" enable_protected_configs: EnabledFor = EnabledFor::None, Restart;
        /// Whether the Redis that uses `dir` before or after this server has append-only files. The
        /// store logs each write regardless, unless this is no and `save` is set to "": then nothing is kept
        "appendonly" appendonly: Switch = Switch::Yes, Live;
        /// Folder in `dir` with these files
        "appenddirname" appenddirname: AofFolder = AofFolder("appendonlydir".to_owned()), Restart;
        /// Common beginning of their names
        "appendfilename" appendfilename: AofName = AofName("appendonly.aof".to_owned()), Restart;
        /// Whether a load accepts an append-only file whose last command is truncated
        "aof-load-truncated" aof_load_truncated: Switch = Switch::Yes, Live;
        /// A failed save never stops writes. A full disk does, unless the server keeps nothing, so
        /// `CONFIG SET` refuses no while the disk is full
        "stop-writes-on-bgsave-error" stop_writes_on_bgsave_error: Switch = Switch::Yes, Live;
        /// Group that owns the Unix socket: a name in `/etc/group`, or a number; empty for that of the process
        "unixsocketgroup" unixsocketgroup: String = String::new(), Restart;
        /// Zone that `INFO` and `HELLO` show, for clients that prefer a near server
        "availability-zone" availability_zone: String = String::new(), Live;
        /// Maximum number of words that `SLOWLOG` keeps of a command
        "slowlog-entry-max-argc" slowlog_entry_max_argc: usize = 32, [2, MAX_INT] "words", Live;
        /// Maximum length that it keeps of each word
        "slowlog-entry-max-string-len" slowlog_entry_max_string_len: Bytes = Bytes(128), [1, i64::MAX] "", Live;
        /// Size above which a HyperLogLog gets its dense form
        "hll-sparse-max-bytes" hll_sparse_max_bytes: Bytes = Bytes(3000), [0, i64::MAX] "", Live;
        /// Maximum number of entries in a block of a stream; trimming with `~` removes whole blocks
        "stream-node-max-entries" stream_node_max_entries: usize = 100, [1, 100] "entries", Live;
        /// Size at which such a block is full
        "stream-node-max-bytes" stream_node_max_bytes: Bytes = Bytes(4096), [1, 4096] "", Live;
        /// How long a stream remembers the messages of idempotent producers, unless `XCFGSET` says otherwise;
        /// a stream keeps the value that its first message has found
        "stream-idmp-duration" stream_idmp_duration: u32 = 100, [1, 86_400] "seconds", Live;
        /// Number of messages of each producer that it remembers
        "stream-idmp-maxsize" stream_idmp_maxsize: u32 = 100, [1, 10_000] "messages", Live;
        /// Rank that this server reports to the Sentinels of a followed Redis, if they may promote it
        "replica-priority" replica_priority: u32 = 100, [0, MAX_INT] "", Live;
        /// Whether these Sentinels should name this server to their clients
        "replica-announced" replica_announced: Switch = Switch::Yes, Live;
        /// Largest hash that `OBJECT ENCODING` calls a listpack; with a raised limit, a hash or set
        /// stays one record up to 4 KiB
        "hash-max-listpack-entries" hash_max_listpack_entries: usize = 512, [0, i64::MAX] "fields", Live;
        /// Longest field or value of such a hash
        "hash-max-listpack-value" hash_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
        /// Largest list that `OBJECT ENCODING` calls a listpack, in elements; -1 to -5 mean 4 to 64 KiB
        "list-max-listpack-size" list_max_listpack_size: i32 = -2, [-MAX_INT - 1, MAX_INT] "", Live;
        /// Largest set of integers that `OBJECT ENCODING` calls an intset
        "set-max-intset-entries" set_max_intset_entries: usize = 512, [0, i64::MAX] "members", Live;
        /// Largest set that `OBJECT ENCODING` calls a listpack
        "set-max-listpack-entries" set_max_listpack_entries: usize = 128, [0, i64::MAX] "members", Live;
        /// Longest member of such a set
        "set-max-listpack-value" set_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
        /// Largest sorted set that `OBJECT ENCODING` calls a listpack
        "zset-max-listpack-entries" zset_max_listpack_entries: usize = 128, [0, i64::MAX] "members", Live;
        /// Longest member of such a sorted set
        "zset-max-listpack-value" zset_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
    }
}
