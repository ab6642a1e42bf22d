//! Tests for which blocked commands are served, and in what order.

use super::*;

const DATABASE: KeyspaceNumber = KeyspaceNumber::DEFAULT;
const OTHER: KeyspaceNumber = KeyspaceNumber(1);

/// Blocks a new client on `keys`, treating each byte as a separate key.
fn join(waiters: &mut Waiters, keys: &str, awaited: Awaited) -> Arc<Waiter> {
    let waiter = Arc::new(Waiter {
        arrival: waiters.arrive(),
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

fn group(name: &str) -> Awaited {
    Awaited::Group(name.as_bytes().into())
}

fn pending(name: &str) -> Awaited {
    Awaited::Pending(name.as_bytes().into())
}

/// Serves the next written key, and returns it with the sequence numbers of the commands that would
/// be rerun.
fn serve(waiters: &mut Waiters, found: Option<ValueType>) -> Option<(String, Vec<Arrival>)> {
    let mut written = waiters.take_written()?;
    let mut served = Vec::new();
    while let Some(waiter) = waiters.next(&mut written, found) {
        served.push(waiter.arrival);
    }
    Some((String::from_utf8_lossy(&written.key).into_owned(), served))
}

#[test]
fn lines_are_in_order_of_arrival_and_keys_in_order_of_writes() {
    let mut waiters = Waiters::default();
    waiters.touched(DATABASE, b"a", Change::Any);
    assert!(!waiters.has_written(), "no command waits");
    let list = Some(ValueType::List);
    let [one, two, three] = ["ab", "b", "aa"].map(|keys| join(&mut waiters, keys, Awaited::List));
    assert_eq!(waiters.key_count(), 2);
    for key in [b"b", b"a", b"b", b"c"] {
        waiters.touched(DATABASE, key, Change::Any);
        waiters.touched(OTHER, key, Change::Any);
    }
    assert_eq!(serve(&mut waiters, list), Some(("b".into(), vec![one.arrival, two.arrival])));
    waiters.remove(&one);
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), vec![three.arrival])));
    assert_eq!(serve(&mut waiters, list), None);
    waiters.touched(DATABASE, b"b", Change::Any);
    assert_eq!(serve(&mut waiters, Some(ValueType::Hash)), Some(("b".into(), Vec::new())));
    [one, two, three].iter().for_each(|waiter| waiters.remove(waiter));
    assert_eq!(waiters.key_count(), 0);
    waiters.touched(DATABASE, b"b", Change::Any);
    assert!(!waiters.has_written());
}

#[test]
fn consumers_run_whatever_has_replaced_their_stream() {
    let mut waiters = Waiters::default();
    let reader = join(&mut waiters, "s", Awaited::Entries);
    let member = join(&mut waiters, "s", group("g"));
    for (found, served) in [
        (None, vec![member.arrival]),
        (Some(ValueType::String), vec![member.arrival]),
        (Some(ValueType::Stream), vec![reader.arrival, member.arrival]),
    ] {
        waiters.touched(DATABASE, b"s", Change::Any);
        assert_eq!(serve(&mut waiters, found), Some(("s".into(), served)));
    }
    waiters.remove(&member);
    waiters.touched(DATABASE, b"s", Change::Any);
    assert_eq!(serve(&mut waiters, None), Some(("s".into(), Vec::new())));
}

#[test]
fn changes_of_groups_concern_only_commands_that_take_pending_entries() {
    let mut waiters = Waiters::default();
    join(&mut waiters, "s", Awaited::Entries);
    join(&mut waiters, "s", group("z"));
    waiters.touched(DATABASE, b"s", Change::Pending);
    assert!(!waiters.has_written());
    let taker = join(&mut waiters, "s", pending("a"));
    waiters.touched(DATABASE, b"s", Change::Pending);
    assert!(waiters.has_written());
    waiters.remove(&taker);
    assert!(serve(&mut waiters, None).is_some());
    waiters.touched(DATABASE, b"s", Change::Pending);
    assert!(!waiters.has_written());
}

#[test]
fn one_consumer_of_each_group_finds_out_that_there_is_nothing() {
    let mut waiters = Waiters::default();
    let awaited = [group("g"), group("g"), group("h"), group("g"), group("h")];
    let all = awaited.map(|awaited| join(&mut waiters, "s", awaited));
    waiters.touched(DATABASE, b"s", Change::Any);
    let mut written = waiters.take_written().unwrap();
    let mut next = |skips: bool| {
        let waiter = waiters.next(&mut written, Some(ValueType::Stream))?;
        if skips {
            written.skip_alike();
        }
        Some(waiter.arrival)
    };
    assert_eq!(next(false), Some(all[0].arrival));
    assert_eq!(next(true), Some(all[1].arrival));
    assert_eq!(next(true), Some(all[2].arrival));
    assert_eq!(next(true), None);
}

#[test]
fn an_interrupted_line_continues_where_it_was_and_others_wait_for_it() {
    let mut waiters = Waiters::default();
    let list = Some(ValueType::List);
    let all = ["a", "a", "b"].map(|keys| join(&mut waiters, keys, Awaited::List));
    [b"a", b"b"].iter().for_each(|key| waiters.touched(DATABASE, *key, Change::Any));
    assert!(!waiters.precede(DATABASE, Some(b"a")), "they run before the next command anyway");
    let mut written = waiters.take_written().unwrap();
    assert_eq!(waiters.next(&mut written, list).unwrap().arrival, all[0].arrival);
    waiters.interrupt(Some(written));
    assert!(!waiters.has_written() && waiters.are_interrupted());
    let preceded = [Some(&b"a"[..]), Some(b"b"), Some(b"c"), None];
    assert_eq!(preceded.map(|key| waiters.precede(DATABASE, key)), [true, true, false, true]);
    // A background job writes the key again.
    waiters.touched(DATABASE, b"a", Change::Any);
    waiters.resume();
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), vec![all[1].arrival])));
    assert_eq!(serve(&mut waiters, list), Some(("b".into(), vec![all[2].arrival])));
    let both = vec![all[0].arrival, all[1].arrival];
    assert_eq!(serve(&mut waiters, list), Some(("a".into(), both)));
    waiters.interrupt(None);
    assert!(!waiters.are_interrupted(), "nothing is left");
}

#[test]
fn a_stream_that_expires_counts_as_written() {
    let mut waiters = Waiters::default();
    let set = |waiters: &mut Waiters, at: Option<u64>| {
        waiters.set_deadline(DATABASE, b"s", at.map(UnixMillis));
    };
    let reader = join(&mut waiters, "s", Awaited::Entries);
    set(&mut waiters, Some(5));
    assert!(!waiters.touch_expired(UnixMillis(9)), "`XREAD` waits for another stream");
    let member = join(&mut waiters, "s", group("g"));
    set(&mut waiters, Some(5));
    set(&mut waiters, Some(7));
    assert!(!waiters.touch_expired(UnixMillis(6)));
    assert!(waiters.touch_expired(UnixMillis(7)));
    assert_eq!(serve(&mut waiters, None), Some(("s".into(), vec![member.arrival])));
    for at in [None, Some(9)] {
        set(&mut waiters, Some(8));
        set(&mut waiters, at);
        assert!(!waiters.touch_expired(UnixMillis(8)));
    }
    waiters.remove(&member);
    assert!(waiters.deadlines.is_empty());
    waiters.remove(&reader);
}

#[test]
fn waiters_move_along_with_their_database() {
    let mut waiters = Waiters::default();
    let waiter = join(&mut waiters, "a", Awaited::List);
    waiters.swap(DATABASE, OTHER);
    assert_eq!(waiters.take_written(), Some(WrittenKey::new(OTHER, b"a")));
    waiters.touched(DATABASE, b"a", Change::Any);
    assert!(!waiters.has_written());
    waiters.touched(OTHER, b"a", Change::Any);
    assert!(waiters.has_written());
    waiters.remove(&waiter);
    assert_eq!(waiters.key_count(), 0);
}

#[test]
fn keys_that_may_all_have_changed_are_served_in_their_order() {
    let mut waiters = Waiters::default();
    join(&mut waiters, "hgfedcba", Awaited::List);
    waiters.touched_all();
    let written = std::iter::from_fn(|| waiters.take_written());
    let keys: Vec<u8> = written.flat_map(|written| written.key.into_vec()).collect();
    assert_eq!(keys, b"abcdefgh");
}
