//! Redis and Valkey commands that this server does not implement. Calling one returns an error that
//! names the missing feature, and ACL rules may still refer to them.

use super::CommandList;

/// Missing features, and the commands that need them.
const KINDS: &[(&str, &str)] = &[
    (
        "arrays",
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
         armset arnext arop arring arscan arseek arset",
    ),
    (
        "vector sets",
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr \
         vsim",
    ),
    (
        "Cuckoo filters",
        "cf.add cf.addnx cf.count cf.del cf.exists cf.info cf.insert cf.insertnx cf.loadchunk \
         cf.mexists cf.reserve cf.scandump",
    ),
    ("count-min sketches", "cms.incrby cms.info cms.initbydim cms.initbyprob cms.merge cms.query"),
    ("Top-K", "topk.add topk.count topk.incrby topk.info topk.list topk.query topk.reserve"),
    (
        "t-digests",
        "tdigest.add tdigest.byrank tdigest.byrevrank tdigest.cdf tdigest.create tdigest.info \
         tdigest.max tdigest.merge tdigest.min tdigest.quantile tdigest.rank tdigest.reset \
         tdigest.revrank tdigest.trimmed_mean",
    ),
    (
        "time series",
        "ts.add ts.alter ts.create ts.createrule ts.decrby ts.del ts.deleterule ts.get ts.incrby \
         ts.info ts.madd ts.mget ts.mrange ts.mrevrange ts.queryindex ts.range ts.revrange",
    ),
    ("numbered synonym groups: use FT.SYNUPDATE", "ft.synadd"),
    ("plans of searches", "ft.explain ft.explaincli ft.profile"),
    ("fused rankings: use FT.AGGREGATE with KNN and ADDSCORES", "ft.hybrid"),
    ("moving of slots by clients: shards move by themselves", "migrate restore-asking trimslots"),
    ("planned changes of roles: use CLIENT PAUSE, WAIT and REPLICAOF", "failover"),
];

/// Other unimplemented commands and subcommands, for which clients get the ordinary unknown-command
/// error.
const OTHERS: &str = "\
    client|import-source cluster|addslots cluster|addslotsrange cluster|bumpepoch \
    cluster|cancelslotmigrations cluster|delslots cluster|delslotsrange cluster|failover \
    cluster|flushslot cluster|flushslots cluster|forget cluster|getslotmigrations \
    cluster|migrateslots cluster|migration cluster|replicate cluster|reset cluster|saveconfig \
    cluster|set-config-epoch cluster|setslot cluster|slot-stats cluster|syncslots clusterscan \
    commandlog hotkeys script|debug script|show";

/// Command name prefixes of the modules that ship with Redis 8 and Valkey.
const MODULES: &str = "_ft. bf. cf. cms. ft. json. search. tdigest. timeseries. topk. ts.";

/// Returns whether an ACL rule names a command that only Redis or Valkey implement, such as `vadd`
/// or `script|debug`. Such a rule is accepted but has no effect.
pub fn refers_to_unsupported_command(rule: &[u8], commands: CommandList) -> bool {
    let rule = rule.to_ascii_lowercase();
    let command = rule.split(|byte| *byte == b'|').next().unwrap_or_default();
    let words = |text: &'static str| text.split(' ').map(str::as_bytes);
    missing_feature_for_command(command).is_some()
        || words(OTHERS).any(|name| name == rule || name == command)
        || words(MODULES)
            .any(|prefix| command.starts_with(prefix) && commands.find(command).is_none())
}

/// Returns the missing feature that a Redis command needs, or `None` if the command is implemented
/// here or unknown to Redis as well.
pub fn missing_feature_for_command(name: &[u8]) -> Option<&'static str> {
    let mut kinds = KINDS.iter();
    let has =
        |names: &str| names.split(' ').any(|other| other.as_bytes().eq_ignore_ascii_case(name));
    kinds.find(|(_, names)| has(names)).map(|(kind, _)| *kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_what_is_missing() {
        assert_eq!(missing_feature_for_command(b"VADD"), Some("vector sets"));
        assert!(
            missing_feature_for_command(b"FailOver").is_some_and(|kind| kind.contains("REPLICAOF"))
        );
        assert_eq!(missing_feature_for_command(b"CF.ADD"), Some("Cuckoo filters"));
        assert_eq!(missing_feature_for_command(b"get"), None);
        assert_eq!(missing_feature_for_command(b"nothing"), None);
    }
}
