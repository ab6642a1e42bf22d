//! Model-based tests that apply random changes to a large sorted set and a large stream, and
//! compare them with an in-memory map and set. Batches are proposed, rejected, applied and
//! completed at random points, and some changes are rolled back.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use aryavarth_testkit::sample;
use fastrand::Rng;

use super::client::{Client, with_client_and_log};
use super::stepped_log::{
    CollectionModel, CommitTiming, ManualCommitLog, check_against_model, propose_open_batch,
};

/// Returns a member that is long enough to force a collection into the large representation.
fn long_member() -> String {
    "x".repeat(5000)
}

/// A model of the sorted set `z`, mapping each member to its score.
type Model = BTreeMap<String, u8>;

fn add(client: &mut Client<'_>, model: &mut Model, member: &str, score: u8) {
    client.run(&["ZADD", "z", &score.to_string(), member]);
    model.insert(member.to_owned(), score);
}

fn remove(client: &mut Client<'_>, model: &mut Model, member: &str) {
    let removed = client.run(&["ZREM", "z", member]);
    assert_eq!(removed, format!(":{}\r\n", u8::from(model.remove(member).is_some())));
}

/// Pops the lowest or highest member, unless that is the long member that keeps the set in the
/// large representation.
fn pop(client: &mut Client<'_>, model: &mut Model, random: &mut Rng) {
    let sorted = model.iter().map(|(member, score)| (*score, member.clone()));
    let (command, popped) = match random.bool() {
        true => ("ZPOPMIN", sorted.min()),
        false => ("ZPOPMAX", sorted.max()),
    };
    let Some((score, member)) = popped.filter(|(_, member)| *member != long_member()) else {
        return;
    };
    let expected = format!("*2\r\n${}\r\n{member}\r\n$1\r\n{score}\r\n", member.len());
    assert_eq!(client.run(&[command, "z"]), expected);
    model.remove(&member);
}

/// Runs one randomly chosen query (a count, a rank, a lookup by rank, or a random sample) and
/// checks its reply against the model.
fn check(client: &mut Client<'_>, model: &Model, random: &mut Rng) {
    let mut sorted: Vec<(u8, &str)> =
        model.iter().map(|(member, score)| (*score, member.as_str())).collect();
    sorted.sort_unstable();
    let place = random.usize(..sorted.len());
    let (score, member) = sorted[place];
    match random.u8(..5) {
        0 => assert_eq!(client.run(&["ZCARD", "z"]), format!(":{}\r\n", sorted.len())),
        1 => {
            let to = random.u8(score..=10);
            let count = sorted.iter().filter(|(other, _)| (score..=to).contains(other)).count();
            let counted = client.run(&["ZCOUNT", "z", &score.to_string(), &to.to_string()]);
            assert_eq!(counted, format!(":{count}\r\n"));
        }
        2 => assert_eq!(client.run(&["ZRANK", "z", member]), format!(":{place}\r\n")),
        3 => {
            let place = place.to_string();
            let expected = format!("*1\r\n${}\r\n{member}\r\n", member.len());
            assert_eq!(client.run(&["ZRANGE", "z", &place, &place]), expected);
        }
        _ => {
            let count = random.usize(..sorted.len() + 2);
            let picked = client.run(&["ZRANDMEMBER", "z", &count.to_string()]);
            let picked: BTreeSet<&str> = picked.split("\r\n").skip(2).step_by(2).collect();
            assert_eq!(picked.len(), count.min(sorted.len()));
            assert!(picked.iter().all(|member| model.contains_key(*member)));
        }
    }
}

/// Changes a few members, checks the result, and then rolls the changes back.
fn roll_back(client: &mut Client<'_>, model: &Model, random: &mut Rng) {
    let savepoint = client.queue().savepoint();
    let mut changed = model.clone();
    for _ in 0..random.u8(1..4) {
        let member = format!("m{}", random.u8(..40));
        match random.bool() {
            true => add(client, &mut changed, &member, random.u8(..10)),
            false => remove(client, &mut changed, &member),
        }
    }
    check(client, &changed, random);
    client.queue().roll_back(savepoint);
}

fn run(seed: u64, commit: CommitTiming) {
    with_client_and_log(
        |store| ManualCommitLog::new(store, commit),
        |client, log| {
            let mut random = Rng::with_seed(seed);
            let mut model = Model::new();
            add(client, &mut model, &long_member(), 0);
            propose_open_batch(client);
            let mut proposed = model.clone();
            for _ in 0..3000 {
                let member = format!("m{}", random.u8(..40));
                match random.u8(..21) {
                    0..4 => add(client, &mut model, &member, random.u8(..10)),
                    4..7 => remove(client, &mut model, &member),
                    7 | 8 => {
                        propose_open_batch(client);
                        proposed.clone_from(&model);
                    }
                    9 | 10 => log.apply_next_batch(),
                    11 | 12 => log.complete_oldest_batch(client),
                    13 => {
                        log.reject_open_batch(client);
                        model.clone_from(&proposed);
                    }
                    14 => roll_back(client, &model, &mut random),
                    15..18 => pop(client, &mut model, &mut random),
                    _ => check(client, &model, &mut random),
                }
            }
            log.commit_all(client);
            // The store should hold two elements per member, plus one record that names the key
            // owning the set.
            let elements = client
                .access
                .data()
                .databases()
                .elements_keyspace()
                .with_ordered_view(|view| view.count_elements_before(b"|"))
                .unwrap();
            assert_eq!(elements, 1 + 2 * model.len() as u64);
        },
    );
}

#[test]
fn ranks_are_those_of_a_map_while_batches_are_applied() {
    sample(0..8, 8).for_each(|seed| run(seed, CommitTiming::Later));
    sample(8..10, 2).for_each(|seed| run(seed, CommitTiming::AtOnce));
}

/// Asserts that `command` returns each of 11 elements with roughly equal frequency.
fn check_chances(client: &mut Client<'_>, command: &[&str]) {
    let mut picked = HashMap::new();
    for _ in 0..5500 {
        *picked.entry(client.run(command)).or_insert(0) += 1;
    }
    assert_eq!(picked.len(), 11);
    assert!(picked.values().all(|times| (350..650).contains(times)), "{:?}", picked.values());
}

#[test]
fn all_elements_have_the_same_chance() {
    with_client_and_log(
        |store| ManualCommitLog::new(store, CommitTiming::Later),
        |client, log| {
            let mut model = Model::new();
            add(client, &mut model, &long_member(), 0);
            (0..8).for_each(|number| add(client, &mut model, &number.to_string(), number));
            log.commit_all(client);
            // Set up three batches: two in flight, of which one is applied, and one still open.
            for batch in 0..3_u8 {
                remove(client, &mut model, &batch.to_string());
                add(client, &mut model, &format!("new{batch}"), 1);
                add(client, &mut model, &(batch + 3).to_string(), 9);
                if batch < 2 {
                    propose_open_batch(client);
                }
            }
            log.apply_next_batch();
            add(client, &mut model, "new2", 5);
            add(client, &mut model, "0", 5);
            add(client, &mut model, "1", 5);
            assert_eq!(model.len(), 11);
            check_chances(client, &["ZRANDMEMBER", "z"]);
        },
    );
}

#[test]
fn fields_that_expire_have_the_same_chance() {
    with_client_and_log(
        |store| ManualCommitLog::new(store, CommitTiming::Later),
        |client, log| {
            client.run(&["HSET", "h", &long_member(), ""]);
            (0..10).for_each(|number| _ = client.run(&["HSET", "h", &number.to_string(), ""]));
            log.commit_all(client);
            let expire = ["HPEXPIREAT", "h", "70000000000000", "FIELDS", "4", "0", "1", "2", "3"];
            client.run(&expire);
            check_chances(client, &["HRANDFIELD", "h"]);
            log.commit_all(client);
            check_chances(client, &["HRANDFIELD", "h"]);
        },
    );
}

/// A model of the stream `s`, which identifies entries by the millisecond part of their IDs.
#[derive(Clone, Default)]
struct Entries {
    ids: BTreeSet<u64>,
    /// The highest ID ever added, even if that entry has since been deleted.
    last: u64,
}

impl Entries {
    fn append(&mut self, client: &mut Client<'_>, length: usize) {
        self.last += 1;
        self.ids.insert(self.last);
        let id = format!("{}-0", self.last);
        let added = client.run(&["XADD", "s", &id, "f", &"x".repeat(length)]);
        assert_eq!(added, format!("${}\r\n{id}\r\n", id.len()));
    }
}

impl CollectionModel for Entries {
    fn create(client: &mut Client<'_>) -> Entries {
        let mut entries = Entries::default();
        // This entry is long enough to force the stream into the large representation.
        entries.append(client, 5000);
        entries
    }

    /// Adds an entry, removes the last one, or removes all but two.
    fn change(&mut self, client: &mut Client<'_>, random: &mut Rng) {
        match random.u8(..12) {
            // Use long entries so that blocks fill up quickly.
            0..7 => self.append(client, 1000),
            7..11 => {
                let Some(last) = self.ids.pop_last() else { return };
                assert_eq!(client.run(&["XDEL", "s", &format!("{last}-0")]), ":1\r\n");
            }
            _ => {
                let trimmed = self.ids.len().saturating_sub(2);
                (0..trimmed).for_each(|_| _ = self.ids.pop_first());
                let reply = client.run(&["XTRIM", "s", "MAXLEN", "2"]);
                assert_eq!(reply, format!(":{trimmed}\r\n"));
            }
        }
    }

    fn check(&self, client: &mut Client<'_>) {
        let shown = client.run(&["XRANGE", "s", "-", "+"]);
        let ids = shown.lines().filter_map(|line| line.strip_suffix("-0")?.parse::<u64>().ok());
        assert!(ids.eq(self.ids.iter().copied()), "{:?} {shown}", self.ids);
    }
}

/// The write queue caches the last block of a stream. If a rollback left that cache stale, entries
/// would be stored out of order.
#[test]
fn entries_are_added_to_the_last_block_after_a_rollback() {
    check_against_model::<Entries>();
}
