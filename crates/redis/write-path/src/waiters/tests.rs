//! Tests for which blocked commands are served, and in what order.

use super::*;

const DATABASE: KeyspaceNumber = KeyspaceNumber::DEFAULT;
const OTHER: KeyspaceNumber = KeyspaceNumber(1);

/// Blocks a new client on `keys`, treating each byte as a separate key.
fn join(waiters: &mut Waiters, keys: &str, awaited: AwaitedData) -> Arc<Waiter> {
    let waiter = Arc::new(Waiter {
        arrival: waiters.next_sequence(),
        session: Box::new(()),
        request: OwnedRequest::default(),
        sent: None,
        keys: keys.bytes().map(|key| [key].into()).collect(),
        awaited,
        until: None,
        runs_again: false,
    });
    waiters.add(DATABASE, &waiter);
    waiter
}

fn group(name: &str) -> AwaitedData {
    AwaitedData::Group(name.as_bytes().into())
}

fn pending(name: &str) -> AwaitedData {
    AwaitedData::Pending(name.as_bytes().into())
}

/// Serves the next written key, and returns it with the sequence numbers of the commands that would
/// be rerun.
fn serve(waiters: &mut Waiters, found: Option<ValueType>) -> Option<(String, Vec<WaitSequence>)> {
    let mut written = waiters.pop_ready_key()?;
    let mut served = Vec::new();
    while let Some(waiter) = waiters.next_waiter(&mut written, found) {
        served.push(waiter.arrival);
    }
    Some((String::from_utf8_lossy(&written.key).into_owned(), served))
}

#[test]
fn waiters_are_served_in_arrival_order_and_keys_in_write_order() {
    let mut waiters = Waiters::default();
    waiters.mark_key_ready(DATABASE, b"a", WakeReason::Any);
    assert!(!waiters.has_ready_keys(), "no command waits");
    let list = Some(ValueType::List);
    let [one, two, three] =
        ["ab", "b", "aa"].map(|keys| join(&mut waiters, keys, AwaitedData::List));
    assert_eq!(waiters.key_count(), 2);
    for key in [b"b", b"a", b"b", b"c"] {
        waiters.mark_key_ready(DATABASE, key, WakeReason::Any);
        waiters.mark_key_ready(OTHER, key, WakeReason::Any);
    }
    assert_eq!(serve(&mut waiters, list), Some(("b".into(), vec![one.arrival, two.arrival])));
    waiters.remove(&one);
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), vec![three.arrival])));
    assert_eq!(serve(&mut waiters, list), None);
    waiters.mark_key_ready(DATABASE, b"b", WakeReason::Any);
    assert_eq!(serve(&mut waiters, Some(ValueType::Hash)), Some(("b".into(), Vec::new())));
    [one, two, three].iter().for_each(|waiter| waiters.remove(waiter));
    assert_eq!(waiters.key_count(), 0);
    waiters.mark_key_ready(DATABASE, b"b", WakeReason::Any);
    assert!(!waiters.has_ready_keys());
}

#[test]
fn group_readers_are_rerun_even_if_their_stream_is_replaced() {
    let mut waiters = Waiters::default();
    let reader = join(&mut waiters, "s", AwaitedData::Entries);
    let member = join(&mut waiters, "s", group("g"));
    for (found, served) in [
        (None, vec![member.arrival]),
        (Some(ValueType::String), vec![member.arrival]),
        (Some(ValueType::Stream), vec![reader.arrival, member.arrival]),
    ] {
        waiters.mark_key_ready(DATABASE, b"s", WakeReason::Any);
        assert_eq!(serve(&mut waiters, found), Some(("s".into(), served)));
    }
    waiters.remove(&member);
    waiters.mark_key_ready(DATABASE, b"s", WakeReason::Any);
    assert_eq!(serve(&mut waiters, None), Some(("s".into(), Vec::new())));
}

#[test]
fn changes_of_groups_concern_only_commands_that_take_pending_entries() {
    let mut waiters = Waiters::default();
    join(&mut waiters, "s", AwaitedData::Entries);
    join(&mut waiters, "s", group("z"));
    waiters.mark_key_ready(DATABASE, b"s", WakeReason::Pending);
    assert!(!waiters.has_ready_keys());
    let taker = join(&mut waiters, "s", pending("a"));
    waiters.mark_key_ready(DATABASE, b"s", WakeReason::Pending);
    assert!(waiters.has_ready_keys());
    waiters.remove(&taker);
    assert!(serve(&mut waiters, None).is_some());
    waiters.mark_key_ready(DATABASE, b"s", WakeReason::Pending);
    assert!(!waiters.has_ready_keys());
}

#[test]
fn a_consumer_that_finds_nothing_skips_the_rest_of_its_group() {
    let mut waiters = Waiters::default();
    let awaited = [group("g"), group("g"), group("h"), group("g"), group("h")];
    let all = awaited.map(|awaited| join(&mut waiters, "s", awaited));
    waiters.mark_key_ready(DATABASE, b"s", WakeReason::Any);
    let mut written = waiters.pop_ready_key().unwrap();
    let mut next = |skips: bool| {
        let waiter = waiters.next_waiter(&mut written, Some(ValueType::Stream))?;
        if skips {
            written.skip_equivalent_waiters();
        }
        Some(waiter.arrival)
    };
    assert_eq!(next(false), Some(all[0].arrival));
    assert_eq!(next(true), Some(all[1].arrival));
    assert_eq!(next(true), Some(all[2].arrival));
    assert_eq!(next(true), None);
}

#[test]
fn an_interrupted_wait_list_resumes_before_other_commands() {
    let mut waiters = Waiters::default();
    let list = Some(ValueType::List);
    let all = ["a", "a", "b"].map(|keys| join(&mut waiters, keys, AwaitedData::List));
    [b"a", b"b"].iter().for_each(|key| waiters.mark_key_ready(DATABASE, *key, WakeReason::Any));
    assert!(
        !waiters.has_unserved_waiters(DATABASE, Some(b"a")),
        "they run before the next command anyway"
    );
    let mut written = waiters.pop_ready_key().unwrap();
    assert_eq!(waiters.next_waiter(&mut written, list).unwrap().arrival, all[0].arrival);
    waiters.pause_serving(Some(written));
    assert!(!waiters.has_ready_keys() && waiters.is_serving_paused());
    let preceded = [Some(&b"a"[..]), Some(b"b"), Some(b"c"), None];
    assert_eq!(
        preceded.map(|key| waiters.has_unserved_waiters(DATABASE, key)),
        [true, true, false, true]
    );
    // A background job writes the key again.
    waiters.mark_key_ready(DATABASE, b"a", WakeReason::Any);
    waiters.resume_serving();
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), vec![all[1].arrival])));
    assert_eq!(serve(&mut waiters, list), Some(("b".into(), vec![all[2].arrival])));
    let both = vec![all[0].arrival, all[1].arrival];
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), both)));
    waiters.pause_serving(None);
    assert!(!waiters.is_serving_paused(), "nothing is left");
}

#[test]
fn a_stream_that_expires_counts_as_written() {
    let mut waiters = Waiters::default();
    let set = |waiters: &mut Waiters, at: Option<u64>| {
        waiters.set_deadline(DATABASE, b"s", at.map(UnixMillis));
    };
    let reader = join(&mut waiters, "s", AwaitedData::Entries);
    set(&mut waiters, Some(5));
    assert!(!waiters.mark_expired_keys(UnixMillis(9)), "`XREAD` waits for another stream");
    let member = join(&mut waiters, "s", group("g"));
    set(&mut waiters, Some(5));
    set(&mut waiters, Some(7));
    assert!(!waiters.mark_expired_keys(UnixMillis(6)));
    assert!(waiters.mark_expired_keys(UnixMillis(7)));
    assert_eq!(serve(&mut waiters, None), Some(("s".into(), vec![member.arrival])));
    for at in [None, Some(9)] {
        set(&mut waiters, Some(8));
        set(&mut waiters, at);
        assert!(!waiters.mark_expired_keys(UnixMillis(8)));
    }
    waiters.remove(&member);
    assert!(waiters.deadlines.is_empty());
    waiters.remove(&reader);
}

#[test]
fn waiters_move_along_with_their_database() {
    let mut waiters = Waiters::default();
    let waiter = join(&mut waiters, "a", AwaitedData::List);
    waiters.swap_keyspaces(DATABASE, OTHER);
    assert_eq!(waiters.pop_ready_key(), Some(ReadyKey::new(OTHER, b"a")));
    waiters.mark_key_ready(DATABASE, b"a", WakeReason::Any);
    assert!(!waiters.has_ready_keys());
    waiters.mark_key_ready(OTHER, b"a", WakeReason::Any);
    assert!(waiters.has_ready_keys());
    waiters.remove(&waiter);
    assert_eq!(waiters.key_count(), 0);
}

#[test]
fn keys_that_may_all_have_changed_are_served_in_their_order() {
    let mut waiters = Waiters::default();
    join(&mut waiters, "hgfedcba", AwaitedData::List);
    waiters.mark_all_keys_ready();
    let written = std::iter::from_fn(|| waiters.pop_ready_key());
    let keys: Vec<u8> = written.flat_map(|written| written.key.into_vec()).collect();
    assert_eq!(keys, b"abcdefgh");
}
