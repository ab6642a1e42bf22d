//! Maps the environment variables of Bitnami's images to Redis options.

/// The condition under which an environment variable of a container image takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum VariableCondition {
    Always,
    /// The variable is honored only if the container was started without an explicit command.
    NoCommand,
    /// The variable is honored only if `TLS_ENABLED` is set to `yes`.
    Tls,
    /// The variable is honored only if `REPLICATION_MODE` is set and the container was started
    /// without a command.
    Replication,
}

#[derive(Clone, Copy)]
pub enum VariableFormat {
    Text,
    /// A boolean. Spellings such as `true` and `1` are normalized to yes or no, and other values
    /// are left for the option to validate.
    Switch,
    /// A list of commands to disable, separated by commas or spaces.
    Commands,
}

/// Maps an environment variable to a Redis option. The fields are the variable's names without
/// their prefix, the name of the option, the format of the value, and the condition under which the
/// variable applies.
pub struct VariableMapping(
    pub &'static [&'static str],
    pub &'static str,
    pub VariableFormat,
    pub VariableCondition,
);

pub const ROWS: [VariableMapping; 13] = [
    VariableMapping(&["ACLFILE"], "aclfile", VariableFormat::Text, VariableCondition::Always),
    VariableMapping(
        &["DISABLE_COMMANDS"],
        "rename-command",
        VariableFormat::Commands,
        VariableCondition::Always,
    ),
    VariableMapping(&["PORT_NUMBER"], "port", VariableFormat::Text, VariableCondition::NoCommand),
    VariableMapping(
        &["IO_THREADS"],
        "io-threads",
        VariableFormat::Text,
        VariableCondition::NoCommand,
    ),
    VariableMapping(
        &["REPLICA_IP"],
        "replica-announce-ip",
        VariableFormat::Text,
        VariableCondition::NoCommand,
    ),
    VariableMapping(
        &["REPLICA_PORT"],
        "replica-announce-port",
        VariableFormat::Text,
        VariableCondition::NoCommand,
    ),
    VariableMapping(
        &["TLS_CERT_FILE"],
        "tls-cert-file",
        VariableFormat::Text,
        VariableCondition::Tls,
    ),
    VariableMapping(
        &["TLS_KEY_FILE"],
        "tls-key-file",
        VariableFormat::Text,
        VariableCondition::Tls,
    ),
    VariableMapping(
        &["TLS_CA_FILE"],
        "tls-ca-cert-file",
        VariableFormat::Text,
        VariableCondition::Tls,
    ),
    VariableMapping(
        &["TLS_AUTH_CLIENTS"],
        "tls-auth-clients",
        VariableFormat::Switch,
        VariableCondition::Tls,
    ),
    // Primaries need the replication credentials too, because a failover can turn them into
    // replicas.
    VariableMapping(
        &["MASTER_PASSWORD", "PRIMARY_PASSWORD"],
        "masterauth",
        VariableFormat::Text,
        VariableCondition::Replication,
    ),
    VariableMapping(
        &["MASTER_USER", "PRIMARY_USER"],
        "masteruser",
        VariableFormat::Text,
        VariableCondition::Replication,
    ),
    VariableMapping(
        &["TLS_ENABLED"],
        "tls-replication",
        VariableFormat::Switch,
        VariableCondition::Replication,
    ),
];

/// Unprefixed names of the variables that hold extra command-line options: `ARGS` in Redis Stack,
/// and `EXTRA_FLAGS` in Bitnami and Valkey.
pub const OPTION_LISTS: [&str; 2] = ["ARGS", "EXTRA_FLAGS"];

/// Files that the images read if they exist. Later ones override earlier ones.
pub const FILES: [&str; 7] = [
    "/redis-stack.conf",
    "/opt/bitnami/redis/etc/redis.conf",
    "/opt/bitnami/valkey/etc/valkey.conf",
    "/opt/bitnami/redis/mounted-etc/redis.conf",
    "/opt/bitnami/valkey/mounted-etc/valkey.conf",
    "/opt/bitnami/redis/mounted-etc/overrides.conf",
    "/opt/bitnami/valkey/mounted-etc/overrides.conf",
];

/// Environment variables that are specific to Bitnami's Sentinel image. Other images do not read
/// them unless `REPLICATION_MODE` is set.
pub const SENTINEL_VARIABLES: &[&str] = &[
    "MASTER_HOST",
    "MASTER_SET",
    "PRIMARY_HOST",
    "PRIMARY_SET",
    "SENTINEL_ANNOUNCE_HOSTNAMES",
    "SENTINEL_ANNOUNCE_IP",
    "SENTINEL_ANNOUNCE_PORT",
    "SENTINEL_DATA_DIR",
    "SENTINEL_DOWN_AFTER_MILLISECONDS",
    "SENTINEL_FAILOVER_TIMEOUT",
    "SENTINEL_PASSWORD",
    "SENTINEL_PORT_NUMBER",
    "SENTINEL_QUORUM",
    "SENTINEL_RESOLVE_HOSTNAMES",
    "SENTINEL_TLS_ENABLED",
];

/// The volume and configuration directories of Bitnami's Sentinel image.
pub const SENTINEL_FOLDERS: &[&str] = &[
    "/bitnami/redis-sentinel",
    "/bitnami/valkey-sentinel",
    "/opt/bitnami/redis-sentinel",
    "/opt/bitnami/valkey-sentinel",
];
