//! The reasons why some subcommands of Redis are missing.

/// Missing subcommands, and what replaces them.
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

/// The reason why this server lacks a subcommand of Redis. `None` if Redis lacks it, too.
pub(crate) fn refusal(subcommand: &[u8]) -> Option<&'static str> {
    let has =
        |names: &str| names.split(' ').any(|name| name.as_bytes().eq_ignore_ascii_case(subcommand));
    REFUSED.iter().find(|(names, _)| has(names)).map(|(_, reason)| *reason)
}
