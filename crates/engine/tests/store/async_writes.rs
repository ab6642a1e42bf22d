//! Tests asynchronous writes without any async runtime.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake};
use std::thread::{self, Thread};

use aryavarth::{Durability, Error, Expected, KvStore, Maintenance, Options, WriteBatch};

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    let waker = Arc::new(Unpark(thread::current())).into();
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

fn stores() -> impl Iterator<Item = (tempfile::TempDir, KvStore)> {
    let durabilities = [Durability::Always, Durability::Os];
    let maintenances = [Maintenance::Background, Maintenance::Manual];
    let all = durabilities.into_iter().flat_map(move |d| maintenances.map(|m| (d, m)));
    all.map(|(durability, maintenance)| {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::default().durability(durability).maintenance(maintenance);
        let store = KvStore::open_with(directory.path(), options).unwrap();
        (directory, store)
    })
}

fn batch(key: &str, value: &str) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.set(key, value);
    batch
}

#[test]
fn a_future_resolves_when_its_batch_can_be_read() {
    for (_directory, store) in stores() {
        let writes: Vec<_> =
            (0..50).map(|number| store.write_async(&batch("k", &number.to_string()))).collect();
        let versions: Vec<_> = writes.into_iter().map(|write| block_on(write).unwrap()).collect();
        assert!(versions.is_sorted());
        assert_eq!(store.get("k").unwrap().unwrap(), b"49");
        assert_eq!(store.get_entry("k").unwrap().unwrap().version, versions[49]);
    }
}

#[test]
fn a_future_has_the_error_of_its_batch() {
    for (_directory, store) in stores() {
        assert!(matches!(
            block_on(store.write_async(&batch(&"k".repeat(65537), "the key is too long"))),
            Err(Error::TooLarge { .. })
        ));
        let mut conditional = batch("k", "1");
        conditional.require("k", Expected::Present);
        let refused = block_on(store.write_async(&conditional));
        assert!(matches!(refused, Err(Error::Mismatch { .. })), "{refused:?}");
        store.clone().close().unwrap();
        assert!(matches!(block_on(store.write_async(&batch("k", "1"))), Err(Error::Closed)));
    }
}

#[test]
fn flush_waits_for_all_that_was_submitted_before() {
    for (_directory, store) in stores() {
        let submitted = AtomicU64::new(0);
        thread::scope(|scope| {
            for writer in 0..4 {
                let store = &store;
                let submitted = &submitted;
                scope.spawn(move || {
                    for number in 0..50 {
                        // The batch must be written even though its future is dropped.
                        drop(store.write_async(&batch(&format!("{writer} {number}"), "")));
                        submitted.fetch_add(1, Ordering::SeqCst);
                        if number % 10 == 0 {
                            let before = submitted.load(Ordering::SeqCst);
                            store.flush().unwrap();
                            assert!(store.len() >= before);
                        }
                    }
                });
            }
        });
        store.flush().unwrap();
        assert_eq!(store.len(), 200);
        store.clone().close().unwrap();
        assert!(matches!(store.flush(), Err(Error::Closed)));
    }
}
