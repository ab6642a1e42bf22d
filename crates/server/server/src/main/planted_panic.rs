//! A panic that each test harness must notice. Shipped builds lack the feature `simulation`.
//!
//! The variable `PLANTED_PANIC` names a file. A server that has a key removes the file and panics.
//! So the panic fires once, however many servers run, and a repeated test would pass.

use std::path::PathBuf;
use std::time::Duration;

use aryavarth::disk::{Disk, OsDisk};
use aryavarth_server::Server;

pub fn arm(server: &Server) {
    let Some(file) = std::env::var_os("PLANTED_PANIC").map(PathBuf::from) else { return };
    let store = server.data.store_for_tests().clone();
    std::thread::spawn(move || {
        while store.is_empty() {
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(OsDisk::new().remove(&file).is_err(), "planted panic");
    });
}
