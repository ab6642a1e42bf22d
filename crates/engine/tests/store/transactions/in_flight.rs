//! Tests that a transaction attempt reads a consistent state, even if writes are in flight when it
//! starts and it is later retried.

use std::sync::mpsc;

use aryavarth::{Keyspace, KvStore, Result, WriteBatch};

use super::run_on_other_thread;

#[test]
fn a_run_does_not_see_half_of_a_batch_that_was_in_flight() -> Result<()> {
    let removals: [fn(&Keyspace) -> Result<()>; 2] = [
        |keys| keys.write(WriteBatch::new().remove("pointer").remove("row")).map(drop),
        Keyspace::clear,
    ];
    for remove_both in removals {
        let directory = tempfile::tempdir().unwrap();
        let store = KvStore::open(directory.path())?;
        // Block the commit thread in a callback, so that the second batch stays in flight.
        let (stop, stopped) = mpsc::channel();
        let (resume, resumed) = mpsc::channel();
        store.submit(WriteBatch::new().set("other", ""), move |_| {
            stop.send(()).unwrap();
            resumed.recv().unwrap()
        });
        stopped.recv().unwrap();
        store.submit(WriteBatch::new().set("pointer", "row").set("row", ""), drop);
        store.transaction(|tx| {
            let Some(row) = tx.get(&store, "pointer")? else { return Ok(()) };
            resume.send(()).unwrap();
            run_on_other_thread(|| remove_both(&store))?;
            tx.contains(&store, row).map(|exists| assert!(exists))
        })?;
    }
    Ok(())
}
