//! Tests how changed keys are routed to indexes.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KeyspaceNumber, Watcher};
use aryavarth_base::clock;
use aryavarth_query::Schema;
use aryavarth_resp::OwnedRequest;

use super::undelivered::{MAX_WITH_KEYS, QueuedChange};
use super::{ChangeRouter, IndexInbox, MAX_DIRECT_DELIVERIES, PendingKeys};

fn subscribe(router: &ChangeRouter, prefixes: &[&str]) -> IndexInbox {
    let line = format!("PREFIX {} {} SCHEMA t TAG", prefixes.len(), prefixes.join(" "));
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let schema = Schema::parse(OwnedRequest::from_arguments(words.iter().copied()).args()).unwrap();
    let pending = PendingKeys::new(KeyspaceNumber::DEFAULT, Arc::default());
    let inbox = IndexInbox::new(Arc::new(schema), pending, Arc::default());
    router.subscribe(&inbox);
    inbox
}

#[test]
fn a_key_reaches_each_covering_index_once_while_indexes_are_removed() {
    let lists: [&[&str]; 6] =
        [&["abcd"], &["abce", "b"], &["abc", "a", "ab", "a"], &["", "b"], &["ab", "ba"], &["abcd"]];
    for rotation in 0..lists.len() {
        let router = ChangeRouter::default();
        let mut indexes = Vec::from(lists.map(|list| (list, subscribe(&router, list))));
        indexes.rotate_left(rotation);
        while let Some((_, removed)) = indexes.pop() {
            router.unsubscribe(&removed);
            for key in ["", "a", "ab", "abc", "abcd", "abcde", "abce", "abd", "b", "bab", "c"] {
                let mut found: Vec<_> =
                    router.routes.read().inboxes_for_key(key.as_bytes()).cloned().collect();
                let covering =
                    indexes.iter().filter(|(list, _)| list.iter().any(|it| key.starts_with(*it)));
                let mut expected: Vec<_> = covering.map(|(_, inbox)| inbox.clone()).collect();
                found.sort();
                expected.sort();
                assert!(found == expected, "{key} in rotation {rotation}");
            }
        }
        assert!(router.routes.read().longest_prefix(b"abcd").is_empty(), "nodes have leaked");
    }
}

#[test]
fn a_writer_does_not_visit_many_indexes_even_if_the_queue_is_full() {
    let router = ChangeRouter::default();
    let covering: Vec<_> =
        (0..=MAX_DIRECT_DELIVERIES).map(|_| subscribe(&router, &["a"])).collect();
    let unrelated = subscribe(&router, &["b"]);
    let padding = "x".repeat(MAX_WITH_KEYS / 8);
    for number in 0..10 {
        let key = format!("a{number}{padding}");
        router.changing(&mut std::iter::once((KeyspaceNumber::DEFAULT, key.as_bytes())));
    }
    assert!(covering.iter().map(IndexInbox::lock).all(|it| it.len() == 0 && !it.has_gap));

    let queue = router.undelivered.lock();
    let batch = queue.next_batch(&mut queue.begin_pass()).unwrap();
    assert_eq!(batch.len(), 1 + 8);
    let QueuedChange::DroppedKey(keyspace, prefix) = &batch[0] else { panic!("no key dropped") };
    router.routes.read().invalidate_prefix(*keyspace, prefix);
    assert!(covering.iter().all(|it| it.lock().has_gap));
    assert!(!unrelated.lock().has_gap);
}

#[test]
fn every_key_of_a_large_write_is_charged() {
    let router = ChangeRouter::default();
    let inbox = subscribe(&router, &["a"]);
    let pacer = inbox.pacer();
    let now = clock::monotonic_now();
    pacer.record_key_time(Duration::from_millis(1));
    pacer.record_search(now);
    pacer.record_progress(true, now);
    let keys: Vec<String> = (0..1000).map(|it| format!("a{it}")).collect();
    router.changing(&mut keys.iter().map(|key| (KeyspaceNumber::DEFAULT, key.as_bytes())));
    assert!(router.admit_write(&[b"a".as_slice()], now) > Some(now + pacer.lag(keys.len())));
    assert_eq!(router.admit_write(&[b"b".as_slice()], now), None);
}
