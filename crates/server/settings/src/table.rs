//! The table of all settings, with each one's name, description, default, bounds and unit, and
//! whether it can be changed at runtime. The doc comments here appear in `--help` and in the
//! generated documentation.

use std::net::SocketAddr;
use std::path::PathBuf;

use aryavarth::Durability;
use aryavarth::limits::{MAX_KEY_LENGTH, MAX_SEGMENT_SIZE, MAX_VALUE_LENGTH, MIN_SEGMENT_SIZE};
use aryavarth_topology::{Address, Zone};

use super::declare::{bounds, settings};
use super::error::SettingOrigins;
use super::kind::SettingType;
use super::redis::RedisOptions;
use super::setting::{Bounds, Mutability, Section, Setting};
use super::types::{
    AclUserDefinition, AofFolder, AofName, BindAddress, Bytes, ClientCertificatePolicy,
    Compression, ConsoleAccessPolicy, DefaultChannelAccess, DisklessLoad, EnabledFor,
    EvictionPolicy, FileMode, HostName, KeyEvents, LogFormat, LogLevel, MasterName, Microseconds,
    Milliseconds, OnCorruption, OutputLimits, Percentiles, RdbFormat, RdbName, Reads,
    ReplicaFormat, ReplicaOfAddress, ReplicaReads, Routing, SavePoints, SearchTimeoutPolicy,
    Seconds, Secret, ShutdownFlags, SizeOrPercent, Switch, TimeSpan, TlsVersion,
};

/// The largest C `int`, which is the upper bound of many Redis settings.
const MAX_INT: i64 = i32::MAX as i64;

settings! {
    Network {
        /// Addresses to listen on. An address with a leading `-` is skipped if it is not available
        /// on this machine
        "bind" bind: Vec<BindAddress> = BindAddress::loopback(), Restart;
        /// Port for connections without TLS; 0 disables it
        "port" port: u16 = 6379, [0, 65_535] "", Restart;
        /// Port for TLS connections; 0 disables it
        "tls-port" tls_port: u16 = 0, [0, 65_535] "", Restart;
        /// Maximum number of connections waiting to be accepted. The operating system may impose a
        /// lower limit
        "tcp-backlog" tcp_backlog: u32 = 511, [1, 65_535] "connections", Restart;
        /// Idle time after which TCP keepalive probes check that the client is still there; 0
        /// disables them
        "tcp-keepalive" tcp_keepalive: Seconds = Seconds(300), [0, 32_767] "seconds", Live;
        /// Idle time after which a client is disconnected; 0 disables the timeout
        "timeout" timeout: Seconds = Seconds(0), [0, MAX_INT] "seconds", Live;
        /// Maximum number of clients
        "maxclients" maxclients: u32 = 10_000, [1, 1_000_000] "clients", Live;
        /// Number of threads that serve connections; 0 chooses a suitable number for the machine
        "io-threads" io_threads: u32 = 0, [0, 128] "threads", Restart;
        /// Whether to reject clients from other machines while the default user has no password
        "protected-mode" protected_mode: Switch = Switch::Yes, Live;
        /// Path of an additional Unix socket to listen on
        "unixsocket" unixsocket: Option<PathBuf> = None, Restart;
        /// Permissions of the Unix socket; 0 keeps the operating system's default
        "unixsocketperm" unixsocketperm: FileMode = FileMode(0), Restart;
    }
    Security {
        /// Password of the default user; empty for none
        "requirepass" requirepass: Secret = Secret::new(""), Live;
        /// File that defines the users and their permissions
        "aclfile" aclfile: Option<PathBuf> = None, Restart;
        /// Users and their permissions in `ACL SETUSER` syntax, as an alternative to `aclfile`
        "user" user: Vec<AclUserDefinition> = Vec::new(), FileOnly;
        /// PEM file with the server's certificate, followed by any intermediate certificates
        "tls-cert-file" tls_cert_file: Option<PathBuf> = None, Live;
        /// PEM file with the unencrypted private key for `tls-cert-file`
        "tls-key-file" tls_key_file: Option<PathBuf> = None, Live;
        /// PEM file with the certificate authorities that are trusted to sign client certificates
        "tls-ca-cert-file" tls_ca_cert_file: Option<PathBuf> = None, Live;
        /// Whether clients must present a certificate when they connect with TLS
        "tls-auth-clients" tls_auth_clients: ClientCertificatePolicy = ClientCertificatePolicy::Yes, Live;
        /// TLS versions that the server accepts
        "tls-protocols" tls_protocols: Vec<TlsVersion> =
            vec![TlsVersion::V12, TlsVersion::V13], Live;
        /// Time within which a client must authenticate if a password is required; 0s for no limit
        "auth-timeout" auth_timeout: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(60)), [0, 86_400_000] "", Live;
        /// Pub/Sub channels that new users may access: allchannels (all) or resetchannels (none)
        "acl-pubsub-default" acl_pubsub_default: DefaultChannelAccess =
            DefaultChannelAccess::None, Live;
        /// Maximum number of entries in `ACL LOG`
        "acllog-max-len" acllog_max_len: u32 = 128, [0, 1_000_000] "entries", Live;
    }
    Limits {
        /// Maximum length of a single command argument
        "proto-max-bulk-len" proto_max_bulk_len: Bytes =
            Bytes(512 << 20), [1 << 20, 2 << 30] "", Live;
        /// Maximum memory for a client's incomplete and queued requests
        "client-query-buffer-limit" client_query_buffer_limit: Bytes =
            Bytes(1 << 30), [1 << 20, 2 << 30] "", Live;
        /// Maximum number of arguments of a command, including its name
        "max-arguments" max_arguments: u32 = 1 << 20, [16, MAX_INT] "arguments", Live;
        /// Maximum length of an inline command
        "max-inline-length" max_inline_length: Bytes =
            Bytes(64 << 10), [1 << 10, 64 << 20] "", Live;
        /// Limits on a client's unsent replies. The client is disconnected immediately at HARD, or
        /// after SECONDS at SOFT; 0 means no limit. The pubsub class applies to subscribers and
        /// `MONITOR`
        "client-output-buffer-limit" client_output_buffer_limit: OutputLimits =
            OutputLimits::DEFAULT, Live;
        /// Maximum number of commands between `MULTI` and `EXEC`
        "max-multi-commands" max_multi_commands: u32 = 1 << 20, [1, MAX_INT] "commands", Live;
        /// Maximum number of keys that the server tracks for client-side caching; 0 for no limit
        "tracking-table-max-keys" tracking_table_max_keys: u32 =
            1_000_000, [0, MAX_INT] "keys", Live;
        /// CPU time after which a script is considered busy, so that other clients that need its
        /// keys get `-BUSY`
        "busy-reply-threshold" busy_reply_threshold: Milliseconds =
            Milliseconds(5000), [0, i64::MAX] "milliseconds", Live;
        /// Memory that a search index may use for recent changes before flushing them to its files
        "search-buffer-size" search_buffer_size: Bytes = Bytes(8 << 20), [1 << 10, 64 << 20] "", Live;
        /// Time limit for a search that specifies no `TIMEOUT`, and for any search that other
        /// requests are waiting for; 0 for no limit
        "search-timeout" search_timeout: Milliseconds =
            Milliseconds(30_000), [0, i64::MAX] "milliseconds", Live;
        /// Whether this node builds search indexes. If not, searches fail, but index definitions
        /// can still be changed
        "search-indexing" search_indexing: Switch = Switch::Yes, Restart;
        /// Query dialect for searches that do not specify `DIALECT`
        "search-default-dialect" search_default_dialect: u32 = 1, [1, 4] "", Live;
        /// What a search does when it times out: fail (returns an error) or return (returns no
        /// results, with a warning in RESP3)
        "search-on-timeout" search_on_timeout: SearchTimeoutPolicy = SearchTimeoutPolicy::Fail, Live;
        /// Minimum length of a term or tag used with `*` in a query; shorter ones match nothing
        "search-min-prefix" search_min_prefix: usize = 2, [1, i64::MAX] "bytes", Live;
        /// Maximum number of terms or tags that a pattern expands to in each field; further matches
        /// are ignored
        "search-max-prefix-expansions" search_max_prefix_expansions: usize =
            MAX_INT as usize, [1, i64::MAX] "", Live;
        /// Maximum number of results that `LIMIT` can page through in `FT.SEARCH`; -1 for no limit
        "search-max-search-results" search_max_search_results: i64 = 1_000_000, [-1, i64::MAX] "", Live;
        /// Maximum number of rows that `FT.AGGREGATE` returns; -1 for no limit
        "search-max-aggregate-results" search_max_aggregate_results: i64 = -1, [-1, i64::MAX] "", Live;
        /// Maximum time that an aggregation cursor may stay idle
        "search-cursor-max-idle" search_cursor_max_idle: Milliseconds =
            Milliseconds(300_000), [1, i64::MAX] "milliseconds", Live;
    }
    Store {
        /// Directory in which the data is stored
        "dir" dir: PathBuf = PathBuf::from("."), Restart;
        /// Which failures an acknowledged write survives: always (power loss), interval:TIME (a
        /// process crash; power loss loses at most the last TIME of writes) or os (a process crash)
        "durability" durability: Durability = Durability::Always, Live;
        /// Total memory for the server, from which its other memory limits are derived. Unlike
        /// `maxmemory`, it is not a limit on the size of the data; 0 uses the memory of the
        /// container or machine
        "memory" memory: Bytes = Bytes(0), [0, i64::MAX] "", Restart;
        /// Size of each log segment file. Up to the same amount of disk space is reserved for
        /// compaction
        "segment-size" segment_size: Bytes =
            Bytes(64 << 20), [MIN_SEGMENT_SIZE as i64, MAX_SEGMENT_SIZE as i64] "", Restart;
        /// Percentage of the log that may be garbage before compaction starts on a busy server
        "compaction-trigger" compaction_trigger: u8 = 25, [5, 90] "percent", Restart;
        /// Maximum combined read and write throughput of compaction
        "compaction-budget" compaction_budget: Bytes =
            Bytes(128 << 20), [64 << 10, i64::MAX] "a second", Restart;
        /// When compaction compresses values: auto (while the log is larger than the memory
        /// budget), always or never. Earlier releases cannot open a store that has ever contained
        /// compressed values
        "compression" compression: Compression = Compression::Auto, Restart;
        /// Amount of data written between checkpoints of the index; smaller values speed up the
        /// next startup. The default is 128mb in a cluster, where other nodes keep serving during a
        /// restart
        "checkpoint-interval" checkpoint_interval: Bytes =
            Bytes(32 << 20), [4 << 10, i64::MAX] "", Restart;
        /// Maximum length of a key
        "max-key-length" max_key_length: Bytes =
            Bytes(MAX_KEY_LENGTH as u64),
            [1, MAX_KEY_LENGTH as i64] "", Restart;
        /// Maximum length of a value; a cluster allows at most 64 MiB
        "max-value-length" max_value_length: Bytes =
            Bytes(MAX_VALUE_LENGTH as u64), [0, MAX_VALUE_LENGTH as i64] "", Restart;
        /// Maximum total size of the live keys and values on this server, above which keys are
        /// evicted according to `maxmemory-policy`; 0 for no limit
        "maxmemory" maxmemory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Which keys to evict above `maxmemory`. The candidates are all keys (allkeys) or those
        /// with an expiry (volatile), chosen by least recent use (lru), least frequent use (lfu),
        /// nearest expiry (ttl), oldest write (lrm) or at random (random). noeviction instead
        /// rejects commands that add data with `-OOM`
        "maxmemory-policy" maxmemory_policy: EvictionPolicy = EvictionPolicy::NoEviction, Live;
        /// How long changes stay readable with `CHANGES`; 0s disables the change stream. Use the
        /// same value on all nodes
        "changes-keep" changes_keep: TimeSpan = TimeSpan(std::time::Duration::ZERO), [0, 2_592_000_000] "", Restart;
        /// Where backups are written: an existing directory, s3://BUCKET/PREFIX, gs://… or az://…;
        /// see docs/backups.md. If `changes-keep` is not set, this also retains changes for an hour
        "backup-to" backup_to: Secret = Secret::new(""), Restart;
        /// Interval between full backups
        "backup-every" backup_every: TimeSpan = TimeSpan(std::time::Duration::from_secs(86_400)), [1_000, 31_536_000_000] "", Restart;
        /// Maximum delay before a write is included in the backup
        "backup-lag" backup_lag: TimeSpan = TimeSpan(std::time::Duration::from_secs(60)), [300, 1_800_000] "", Restart;
        /// How far back a restore can go; older backups are removed
        "backup-keep" backup_keep: TimeSpan = TimeSpan(std::time::Duration::from_secs(604_800)), [1_000, 315_360_000_000] "", Restart;
        /// Data format sent to replicas. auto rejects a replica that might lose hash field expiries
        /// or idempotent producers; redis-7.4 sends the expiries to every replica, and redis-8.6
        /// sends both; redis-7 drops both, and redis-6 also drops functions and some stream
        /// counters
        "replica-format" replica_format: ReplicaFormat = ReplicaFormat::Auto, Live;
        /// Whether every Redis replica of this server has the modules needed for its data, such as
        /// Bloom filters. If not, replicas are rejected while such values exist
        "replicas-have-modules" replicas_have_modules: Switch = Switch::No, Live;
        /// Format of the RDB file. auto targets the oldest Redis that preserves all data, or Valkey
        /// 9 if it wrote the previous file; redis-7 drops hash field expiries; valkey-9 also
        /// applies to `DUMP`
        "rdb-format" rdb_format: RdbFormat = RdbFormat::Auto, Live;
        /// Whether to skip data that cannot be read or stored when loading from Redis, instead of
        /// stopping the server
        "skip-unreadable" skip_unreadable: Switch = Switch::No, Live;
        /// Whether to keep the old store when Redis files replace it, and the old Redis files when
        /// a save replaces them. If no, they are deleted, as in Redis
        "keep-replaced-data" keep_replaced_data: Switch = Switch::Yes, Live;
        /// Number of databases that clients can select; a cluster allows at most 16
        "databases" databases: u16 = 16, [1, 16384] "", Restart;
    }
    Cluster {
        /// Whether the server is a node of a cluster
        "cluster" cluster: Switch = Switch::No, Restart;
        /// Whether this node is part of a replicated server, a group of nodes that behaves as a
        /// single Redis without slots; implies `cluster`
        "replicated" replicated: Switch = Switch::No, Restart;
        /// Whether this node applies cluster-wide settings and hides users that the cluster does
        /// not know. Disable it to recover from a lockout
        "cluster-wide-settings" cluster_wide_settings: Switch = Switch::Yes, Restart;
        /// Address at which other nodes reach this node, and from which it connects to them;
        /// `--peer-addr` is an alias
        "peer-address" peer_address: Option<SocketAddr> = None, Restart;
        /// Peer addresses of all nodes, including this one. The node joins their cluster, or waits
        /// for `aryavarth cluster init`. To join an existing cluster, one member's address is
        /// enough
        "join" join: Vec<Address> = Vec::new(), Restart;
        /// Address at which clients reach this node, if it differs from the first `bind` address
        /// and `port`
        "announce-address" announce_address: Option<Address> = None, Restart;
        /// Failure domain of this node, such as a rack. Replicas are spread across zones
        "zone" zone: Option<Zone> = None, Restart;
        /// Zone whose nodes lead all shards whenever possible. Set it on all nodes
        "leader-zone" leader_zone: Option<Zone> = None, Live;
        /// Amount of live data above which a shard is split; 0 disables splitting by size
        "shard-split-size" shard_split_size: Bytes = Bytes(8 << 30), [0, i64::MAX] "", Live;
        /// Commands per second above which a shard is split, if sustained for `balance-period`; 0
        /// disables splitting by load
        "shard-split-load" shard_split_load: u32 = 50_000, [0, 1_000_000_000] "commands", Live;
        /// How long high load or uneven data distribution must persist before the cluster reacts
        "balance-period" balance_period: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(60)), [1000, 86_400_000] "", Live;
        /// File containing the secret shared by all nodes of the cluster; required if client access
        /// is restricted
        "cluster-secret-file" cluster_secret_file: Option<PathBuf> = None, Restart;
        /// PEM file with the certificate that this node presents to other nodes. Without it, nodes
        /// are authenticated only by the cluster secret
        "peer-tls-cert-file" peer_tls_cert_file: Option<PathBuf> = None, Live;
        /// PEM file with the unencrypted private key for `peer-tls-cert-file`
        "peer-tls-key-file" peer_tls_key_file: Option<PathBuf> = None, Live;
        /// PEM file with the certificate authorities that are trusted to sign the certificates of
        /// other nodes
        "peer-tls-ca-cert-file" peer_tls_ca_cert_file: Option<PathBuf> = None, Live;
        /// How to handle commands for shards led by other nodes: redirect (clients must support
        /// Redis Cluster) or forward (for clients without cluster support)
        "routing" routing: Routing = Routing::Redirect, Live;
        /// Additional port for clients without cluster support; 0 disables it. Commands on it are
        /// forwarded regardless of `routing`, and every node of a replicated server reports itself
        /// as `master`. It uses TLS if `tls-port` is set
        "forward-port" forward_port: u16 = 0, [0, 65_535] "", Restart;
        /// How a leader confirms its leadership before answering a read: lease (assumes that clocks
        /// run at about the same rate) or read-index (asks a quorum)
        "reads" reads: Reads = Reads::Lease, Live;
        /// Which node of a replicated server answers reads sent to a follower: leader, or local
        /// (the follower itself until the client writes, with data up to `replica-max-staleness`
        /// old)
        "replica-reads" replica_reads: ReplicaReads = ReplicaReads::Leader, Live;
        /// Maximum age of data that a follower returns after `READONLY`, unless the client sets
        /// another limit
        "replica-max-staleness" replica_max_staleness: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(1)), [0, 86_400_000] "", Live;
        /// Base for all timeouts between nodes; use at least twice the longest round-trip time.
        /// Failover of a leader takes one to two times this value
        "cluster-timeout" cluster_timeout: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(1)), [500, 10_000] "", Restart;
        /// Time without a heartbeat after which a node is considered lost and its replicas are
        /// rebuilt on other nodes; 0s for never
        "node-lost-after" node_lost_after: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(600)), [0, 86_400_000] "", Live;
        /// Time since the last restart of any node after which the cluster finalizes an upgrade,
        /// which can then no longer be rolled back; 0s for never
        "finalize-after" finalize_after: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(604_800)), [0, 2_592_000_000] "", Live;
        /// Maximum number of entries that a Raft log retains for a lagging follower, as long as a
        /// snapshot would be larger
        "raft-log-keep" raft_log_keep: u32 = 100_000_000, [0, 100_000_000] "entries", Live;
        /// Period within which a node verifies all its records and compares replicas; 0s disables
        /// scrubbing
        "scrub-period" scrub_period: TimeSpan =
            TimeSpan(std::time::Duration::from_secs(604_800)), [0, 2_592_000_000] "", Live;
        /// What a node does if it cannot repair a corrupt store in place: replace (rejoin as a new
        /// node and copy the data from the others) or stop
        "on-damage" on_damage: OnCorruption = OnCorruption::Replace, Live;
        /// Port on which a node of a replicated server acts as a Redis Sentinel, usually 26379; 0
        /// disables it
        "sentinel-port" sentinel_port: u16 = 0, [0, 65_535] "", Restart;
        /// Master names that clients use to look up the leader on the Sentinel port
        "sentinel-name" sentinel_name: Vec<MasterName> = MasterName::default_names(), Restart;
        /// Password for the Sentinel port. If empty, the port serves all clients and accepts any
        /// password
        "sentinel-password" sentinel_password: Secret = Secret::new(""), Live;
        /// Address at which clients reach the Sentinel port, if it differs from the
        /// `announce-address` host and `sentinel-port`
        "sentinel-announce-address" sentinel_announce_address: Option<Address> = None, Restart;
        /// Maximum number of connections to the Sentinel port. At the limit, a new connection
        /// replaces an idle one
        "sentinel-maxclients" sentinel_maxclients: u32 = 4096, [1, 100_000] "clients", Restart;
    }
    Observation {
        /// Address of the admin endpoint, which serves health, metrics and status; empty disables
        /// it
        "admin-address" admin_address: Option<SocketAddr> =
            Some(SocketAddr::from(([127, 0, 0, 1], 9121))), Restart;
        /// Public host names by which the admin endpoint may be reached. IP addresses and local
        /// names always work
        "admin-hosts" admin_hosts: Vec<HostName> = Vec::new(), Live;
        /// Who can open the web console: all (anyone who can reach the admin endpoint), local
        /// (browsers on this machine or using a forwarded port) or none
        "admin-console" admin_console: ConsoleAccessPolicy = ConsoleAccessPolicy::All, Restart;
        /// Keyspace notifications to publish, using the Redis letters: K or E, plus event classes
        /// such as A for all
        "notify-keyspace-events" notify_keyspace_events: KeyEvents = KeyEvents::NONE, Live;
        /// Minimum severity of the messages that are logged
        "log-level" log_level: LogLevel = LogLevel::Info, Live;
        /// Log file, or empty for standard error. It is reopened for each message, so it can be
        /// rotated at any time
        "logfile" logfile: Option<PathBuf> = None, Restart;
        /// Format of the log: text, or one JSON object per line
        "log-format" log_format: LogFormat = LogFormat::Text, Restart;
        /// Minimum execution time for a command to be recorded in `SLOWLOG`; -1 disables the slow
        /// log
        "slowlog-log-slower-than" slowlog_log_slower_than: Microseconds =
            Microseconds(10_000), [-1, i64::MAX] "microseconds", Live;
        /// Maximum number of entries in `SLOWLOG`
        "slowlog-max-len" slowlog_max_len: u32 = 128, [0, 1_000_000] "entries", Live;
        /// Minimum duration for an event to be recorded for `LATENCY`; 0 disables latency
        /// monitoring
        "latency-monitor-threshold" latency_monitor_threshold: Milliseconds =
            Milliseconds(0), [0, i64::MAX] "milliseconds", Live;
        /// Whether `LATENCY HISTOGRAM` and `INFO latencystats` show how long commands take
        "latency-tracking" latency_tracking: Switch = Switch::Yes, Live;
        /// Percentiles that `INFO latencystats` shows
        "latency-tracking-info-percentiles" latency_tracking_info_percentiles: Percentiles =
            Percentiles(vec![50.0, 99.0, 99.9]), Live;
    }
    Replication {
        /// Host and port of a Redis primary to replicate from until its clients have moved to this
        /// server
        "replicaof" replicaof: Option<ReplicaOfAddress> = None, Restart;
        /// Username for authenticating to the Redis primary; empty for its default user
        "masteruser" masteruser: String = String::new(), Live;
        /// Password for authenticating to the Redis primary
        "masterauth" masterauth: Secret = Secret::new(""), Live;
        /// Whether the connection to the Redis primary uses TLS
        "tls-replication" tls_replication: Switch = Switch::No, Live;
        /// PEM file with the certificate presented to the Redis primary; if empty, `tls-cert-file`
        /// is used
        "tls-client-cert-file" tls_client_cert_file: Option<PathBuf> = None, Live;
        /// PEM file with the unencrypted private key for `tls-client-cert-file`
        "tls-client-key-file" tls_client_key_file: Option<PathBuf> = None, Live;
        /// Host that this replica announces to its primary; if empty, the connection's address is
        /// used
        "replica-announce-ip" replica_announce_ip: String = String::new(), Live;
        /// Port that this replica announces to its primary; 0 uses `port`, or `tls-port` if that is
        /// disabled
        "replica-announce-port" replica_announce_port: u16 = 0, [0, 65_535] "", Live;
        /// Whether a replica serves requests while its link to the primary is down or it is
        /// receiving a snapshot. If not, clients get `-MASTERDOWN`, even from nodes of a sharded
        /// cluster that do not hold the link
        "replica-serve-stale-data" replica_serve_stale_data: Switch = Switch::Yes, Live;
        /// Inactivity timeout for connections to a Redis primary, a replica or a client that is
        /// running a restore
        "repl-timeout" repl_timeout: Seconds = Seconds(60), [1, MAX_INT] "seconds", Live;
        /// With `swapdb`, a replica keeps its old data during a full sync, even if the snapshot
        /// would only fit on disk without it
        "repl-diskless-load" repl_diskless_load: DisklessLoad = DisklessLoad::Disabled, Live;
        /// Interval between heartbeats to replicas that follow this server with `PSYNC`
        "repl-ping-replica-period" repl_ping_replica_period: Seconds =
            Seconds(10), [1, MAX_INT] "seconds", Live;
        /// Size of the backlog of recent changes from which a `PSYNC` replica can resume without a
        /// full sync
        "repl-backlog-size" repl_backlog_size: Bytes = Bytes(1 << 20), [1, i64::MAX] "", Live;
        /// How long the replication backlog is maintained after the last replica disconnects; 0 for
        /// no limit
        "repl-backlog-ttl" repl_backlog_ttl: Seconds = Seconds(3600), [0, i64::MAX] "seconds", Live;
        /// Minimum number of `PSYNC` replicas, below which writes fail with `-NOREPLICAS`; ignored
        /// in a sharded cluster
        "min-replicas-to-write" min_replicas_to_write: u32 = 0, [0, MAX_INT] "replicas", Live;
        /// How long a replica may be silent and still count towards `min-replicas-to-write`; 0
        /// disables the check
        "min-replicas-max-lag" min_replicas_max_lag: Seconds = Seconds(10), [0, MAX_INT] "seconds", Live;
        /// How long a standalone server pauses writes at shutdown to let `PSYNC` replicas catch up;
        /// 0 disables the wait
        "shutdown-timeout" shutdown_timeout: Seconds = Seconds(10), [0, MAX_INT] "seconds", Live;
        /// How the server shuts down on SIGTERM. default writes the RDB file if saving is enabled,
        /// save always writes it, and nosave never does; now skips the wait for replicas; force
        /// exits even if the save fails
        "shutdown-on-sigterm" shutdown_on_sigterm: ShutdownFlags = ShutdownFlags::default(), Live;
        /// How the server shuts down on SIGINT (Ctrl-C). default writes the RDB file if saving is
        /// enabled, save always writes it, and nosave never does; now skips the wait for replicas;
        /// force exits even if the save fails
        "shutdown-on-sigint" shutdown_on_sigint: ShutdownFlags = ShutdownFlags::default(), Live;
        /// When a standalone or replicated server writes its RDB file, which durability does not
        /// depend on. For example, 300 100 saves once 300 seconds have passed and at least 100
        /// changes were made. "" disables these saves. If this is unset, and the file exists or a
        /// standalone server is started as `redis-server`, 3600 1 300 100 60 10000 is used
        "save" save: SavePoints = SavePoints::default(), Live;
        /// Name of the RDB file in `dir`
        "dbfilename" dbfilename: RdbName = RdbName("dump.rdb".to_owned()), Live;
    }
    MemoryOverrides {
        /// Memory for caching records, both in the page cache and in the server. If the log is
        /// larger than this, hot records are cached individually; 0 uses what is left of `memory`
        "memory-budget" memory_budget: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Memory for the index, which has one entry per key and per record of a large collection.
        /// Above it, a server used as a cache evicts keys, and others reject commands that add
        /// data; 0 means up to 70% of `memory`
        "index-memory" index_memory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Maximum memory for all search indexes, above which a large index fails; 0 means half of
        /// `memory`
        "search-max-memory" search_max_memory: Bytes = Bytes(0), [0, i64::MAX] "", Live;
        /// Maximum memory for all client buffers, above which the clients with the largest buffers
        /// are disconnected. A percentage such as 5% is relative to `maxmemory`. 0 means a quarter
        /// of `memory`, or less while in-memory files occupy it
        "maxmemory-clients" maxmemory_clients: SizeOrPercent = SizeOrPercent::Size(Bytes(0)), [0, i64::MAX] "", Live;
        /// Memory for the old versions of keys that change during a save or backup. If it is
        /// exceeded, a save fails and a backup reads from a copy of the store instead; 0 means a
        /// quarter of `memory`
        "snapshot-memory" snapshot_memory: Bytes = Bytes(0), [0, i64::MAX] "", Restart;
        /// Maximum memory that scripts may use on each thread, at least 8mb; 0 means a quarter of
        /// `memory`, up to 256mb
        "script-memory-limit" script_memory_limit: Bytes = Bytes(0), [0, 64 << 30] "", Live;
    }
    Compatibility {
        /// Whether to run in the background when started as `redis-server`
        "daemonize" daemonize: Switch = Switch::No, Restart;
        /// File to write the process id to when started as `redis-server`
        "pidfile" pidfile: Option<PathBuf> = None, Restart;
        /// Port for connections from other nodes when started as `redis-server`; 0 uses the client
        /// port plus 10000
        "cluster-port" cluster_port: u16 = 0, [0, 65_535] "", Restart;
        /// Which clients may run `DEBUG`. The command cannot crash this server
        "enable-debug-command" enable_debug_command: EnabledFor = EnabledFor::All, Restart;
        /// Which clients may change `dbfilename`; yes also lets remote clients run `BGSAVE TO` with
        /// a path outside `dir`
        "enable-protected-configs" enable_protected_configs: EnabledFor = EnabledFor::None, Restart;
        /// Whether to load Redis append-only files in preference to the RDB file and, if explicitly
        /// set to yes, to write them at shutdown. The server keeps every write in its own log
        /// either way, except that nothing is persisted if this is no and `save` is set to ""
        "appendonly" appendonly: Switch = Switch::Yes, Live;
        /// Subdirectory of `dir` that contains the append-only files
        "appenddirname" appenddirname: AofFolder = AofFolder("appendonlydir".to_owned()), Restart;
        /// File name prefix of the append-only files
        "appendfilename" appendfilename: AofName = AofName("appendonly.aof".to_owned()), Restart;
        /// Whether to load an append-only file whose last command is truncated
        "aof-load-truncated" aof_load_truncated: Switch = Switch::Yes, Live;
        /// Accepted for compatibility; a failed save never stops writes. A full disk does stop them
        /// unless persistence is disabled, so `CONFIG SET` rejects the value no while the disk is
        /// full
        "stop-writes-on-bgsave-error" stop_writes_on_bgsave_error: Switch = Switch::Yes, Live;
        /// Group that owns the Unix socket, as a name in `/etc/group` or a numeric id; if empty,
        /// the process's group is used
        "unixsocketgroup" unixsocketgroup: String = String::new(), Restart;
        /// Zone reported by `INFO` and `HELLO`, for clients that prefer a nearby server
        "availability-zone" availability_zone: String = String::new(), Live;
        /// Maximum number of arguments that `SLOWLOG` records for each command
        "slowlog-entry-max-argc" slowlog_entry_max_argc: usize = 32, [2, MAX_INT] "words", Live;
        /// Maximum length that `SLOWLOG` records of each argument
        "slowlog-entry-max-string-len" slowlog_entry_max_string_len: Bytes = Bytes(128), [1, i64::MAX] "", Live;
        /// Size above which a HyperLogLog is converted to the dense encoding
        "hll-sparse-max-bytes" hll_sparse_max_bytes: Bytes = Bytes(3000), [0, i64::MAX] "", Live;
        /// Maximum number of entries in a stream block. Trimming with `~` removes only whole blocks
        "stream-node-max-entries" stream_node_max_entries: usize = 100, [1, 100] "entries", Live;
        /// Size at which a stream block is considered full
        "stream-node-max-bytes" stream_node_max_bytes: Bytes = Bytes(4096), [1, 4096] "", Live;
        /// How long a stream remembers messages from idempotent producers, unless overridden with
        /// `XCFGSET`. Each stream keeps the value that was in effect at its first message
        "stream-idmp-duration" stream_idmp_duration: u32 = 100, [1, 86_400] "seconds", Live;
        /// Number of messages that a stream remembers for each idempotent producer
        "stream-idmp-maxsize" stream_idmp_maxsize: u32 = 100, [1, 10_000] "messages", Live;
        /// Failover priority that this replica reports to its primary's Sentinels, if they are
        /// allowed to promote it
        "replica-priority" replica_priority: u32 = 100, [0, MAX_INT] "", Live;
        /// Whether the primary's Sentinels should list this replica to their clients
        "replica-announced" replica_announced: Switch = Switch::Yes, Live;
        /// Largest hash that `OBJECT ENCODING` reports as a listpack. If the limit is raised, a
        /// hash or set of up to 4 KiB is stored as a single record
        "hash-max-listpack-entries" hash_max_listpack_entries: usize = 512, [0, i64::MAX] "fields", Live;
        /// Longest field or value in a hash that `OBJECT ENCODING` reports as a listpack
        "hash-max-listpack-value" hash_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
        /// Largest list that `OBJECT ENCODING` reports as a listpack, in elements; -1 to -5 mean 4
        /// to 64 KiB
        "list-max-listpack-size" list_max_listpack_size: i32 = -2, [-MAX_INT - 1, MAX_INT] "", Live;
        /// Largest set of integers that `OBJECT ENCODING` reports as an intset
        "set-max-intset-entries" set_max_intset_entries: usize = 512, [0, i64::MAX] "members", Live;
        /// Largest set that `OBJECT ENCODING` reports as a listpack
        "set-max-listpack-entries" set_max_listpack_entries: usize = 128, [0, i64::MAX] "members", Live;
        /// Longest member of a set that `OBJECT ENCODING` reports as a listpack
        "set-max-listpack-value" set_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
        /// Largest sorted set that `OBJECT ENCODING` reports as a listpack
        "zset-max-listpack-entries" zset_max_listpack_entries: usize = 128, [0, i64::MAX] "members", Live;
        /// Longest member of a sorted set that `OBJECT ENCODING` reports as a listpack
        "zset-max-listpack-value" zset_max_listpack_value: Bytes = Bytes(64), [0, i64::MAX] "", Live;
    }
}
