//! Tests for commands that commit batches partway through copying a collection that has uncommitted
//! changes.

use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_testkit::sample_in_round;

use super::client::{Client, with_client_and_log};
use super::stepped_log::{CommitTiming, ManualCommitLog};

/// Number of elements in the source collection. Copying it commits a batch about a third of the way
/// through.
const LENGTH: usize = 1200;
/// Number of writes in the open batch before the copy starts. A batch is proposed when it
/// reaches 8192.
const FILLED: usize = 8150;

/// The command templates that test one data type. `#` is a placeholder for a number.
struct Case {
    add: &'static str,
    changes: &'static [&'static str],
    /// Commands that each copy `source` to `target`.
    copies: &'static [&'static str],
    /// Read commands used to compare the source with its copy. `?` is a placeholder for the key.
    reads: &'static [&'static str],
}

const COPY: &str = "COPY source target";
const CASES: &[Case] = &[
    Case {
        add: "ZADD source # member#",
        changes: &["ZINCRBY source 7.5 member#", "ZPOPMIN source", "ZADD source # new#"],
        copies: &[COPY, "ZUNIONSTORE target 1 source", "ZRANGESTORE target source 0 -1"],
        reads: &["ZRANGE ? 0 -1 WITHSCORES", "ZUNION 1 ? WITHSCORES"],
    },
    Case {
        add: "SADD source member#",
        changes: &["SREM source member#", "SADD source new#"],
        copies: &[COPY, "SUNIONSTORE target source", "SDIFFSTORE target source none"],
        reads: &["SORT ? ALPHA"],
    },
    Case {
        add: "HSET source member# # other# #",
        changes: &["HINCRBY source member# 1", "HEXPIREAT source 4102444800 FIELDS 1 other#"],
        copies: &[COPY],
        reads: &["HGETALL ?"],
    },
    Case {
        add: "RPUSH source member#",
        changes: &["LINSERT source AFTER member# new#", "LREM source 1 member#", "RPUSH source #"],
        copies: &[COPY, "SORT source BY nosort STORE target"],
        reads: &["LRANGE ? 0 -1"],
    },
    Case {
        add: "XADD source #-1 member# #",
        changes: &["XGROUP CREATE source group# 0", "XDEL source #-1"],
        copies: &[COPY],
        reads: &["XRANGE ? - +", "XINFO GROUPS ?"],
    },
];

fn run(client: &mut Client<'_>, line: &str) -> String {
    client.run(&line.split(' ').collect::<Vec<_>>())
}

/// Runs the command template `line` once per number. Member names are zero-padded so that the
/// collection uses the large representation.
fn run_each(client: &mut Client<'_>, line: &str, numbers: impl Iterator<Item = usize>) {
    for number in numbers {
        let line = line.replace("r#", &format!("r{number:070}"));
        run(client, &line.replace('#', &number.to_string()));
    }
}

/// Pads the open batch until it contains [`FILLED`] writes.
fn fill(client: &mut Client<'_>) {
    client.with_context(&["EXISTS"], |cx, _| {
        let state = TestProbe(cx).queue();
        for number in state.open_batch_size().0..FILLED {
            state.stage_element(format!("filler {number}").as_bytes(), None);
        }
    });
}

#[test]
fn a_copy_includes_source_changes_committed_during_the_copy() {
    for (round, commit) in (0..).zip([CommitTiming::AtOnce, CommitTiming::Later]) {
        with_client_and_log(
            |store| ManualCommitLog::new(store, commit),
            |client, log| {
                for (number, case) in (0..).zip(sample_in_round(CASES, 2, round)) {
                    sample_in_round(case.copies, case.copies.len() as u64, number)
                        .for_each(|copy| check(client, log, case, copy));
                }
            },
        );
    }
}

fn check(client: &mut Client<'_>, log: &ManualCommitLog, case: &Case, copy: &str) {
    run(client, "DEL source target");
    run_each(client, case.add, 0..LENGTH);
    log.commit_all(client);
    case.changes.iter().for_each(|change| run_each(client, change, (0..LENGTH).step_by(3)));
    fill(client);
    let before = client.queue().open_batch_id();
    run(client, copy);
    assert_ne!(client.queue().open_batch_id(), before, "{copy}");
    for read in case.reads {
        let [source, target] = ["source", "target"].map(|key| run(client, &read.replace('?', key)));
        assert!(source == target, "after {copy}, {read} differs");
    }
}
