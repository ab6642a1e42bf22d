//! Explains why some of Redis's `CLUSTER` subcommands are not supported.

/// The unsupported `CLUSTER` subcommands, with advice on what to use instead.
const REFUSED: &[(&str, &str)] = &[
    (
        "addslots addslotsrange delslots delslotsrange setslot flushslots",
        "shards own the slots, and are split and moved by themselves: see CLUSTER REBALANCE, \
         TRANSFER and DRAIN",
    ),
    ("failover", "leaders are elected automatically; CLUSTER TRANSFER has another node lead"),
    ("forget", "nodes are removed for all by CLUSTER REMOVE"),
    ("replicate", "replicas are placed automatically: see CLUSTER REPLICATION-FACTOR"),
    (
        "reset",
        "a node leaves for good by CLUSTER DRAIN and CLUSTER REMOVE, and joins with an empty directory",
    ),
    ("saveconfig", "what a node knows of its cluster is on disk before it is acted upon"),
    ("bumpepoch set-config-epoch", "the changes of the topology are counted automatically"),
    ("slot-stats", "keys are not counted by slot: see CLUSTER COUNTKEYSINSLOT"),
];

/// Returns why a Redis `CLUSTER` subcommand is not supported, or `None` if Redis does not have it
/// either.
pub(crate) fn unsupported_reason(subcommand: &[u8]) -> Option<&'static str> {
    let has =
        |names: &str| names.split(' ').any(|name| name.as_bytes().eq_ignore_ascii_case(subcommand));
    REFUSED.iter().find(|(names, _)| has(names)).map(|(_, reason)| *reason)
}
