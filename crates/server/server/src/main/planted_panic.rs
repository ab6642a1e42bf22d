//! Injects a panic to verify that every test harness notices one. This requires the `simulation`
//! feature, which release builds do not have.
//!
//! The environment variable `PLANTED_PANIC` names a file. The first server to store a key removes
//! that file and panics. The panic therefore fires only once, no matter how many servers are
//! running, and the test would pass if it were retried.

use std::path::PathBuf;
use std::time::Duration;

use aryavarth::disk::{Disk, OsDisk};
use aryavarth_server::Server;

pub fn install_panic_trigger(server: &Server) {
    let Some(file) = std::env::var_os("PLANTED_PANIC").map(PathBuf::from) else { return };
    let store = server.data.store_for_tests().clone();
    std::thread::spawn(move || {
        while store.is_empty() {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(OsDisk::new().remove(&file).is_err(), "planted panic");
    });
}
