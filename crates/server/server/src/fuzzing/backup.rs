//! Fuzz target for logical backups. The input is split into objects, which are given valid
//! checksums because an attacker could compute them too.
//!
//! ```text
//!  name \n content │ 0xFE │ name \n content …
//! ```

use std::collections::BTreeMap;

use aryavarth_backup::{
    Archive, BackupHistory, BackupStorage, Error, RestorePlan, RestorePoint, Result,
};
use aryavarth_resp::Decoder;
use aryavarth_topology::ChangeStreamPosition;
use parking_lot::Mutex;

use super::data_files::assert_request_count;
use crate::restore::decode_single_command;

#[derive(Default)]
struct Objects(Mutex<BTreeMap<String, Vec<u8>>>);

impl BackupStorage for Objects {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<()> {
        self.0.lock().insert(name.to_owned(), bytes);
        Ok(())
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        Ok(self.0.lock().get(name).cloned())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }

    fn list(&self, folder: &str) -> Result<Vec<String>> {
        Ok(self.0.lock().keys().filter(|name| name.starts_with(folder)).cloned().collect())
    }
}

/// Lists, verifies and replays a backup. Returns the number of commands.
pub fn fuzz_backup(bytes: &[u8]) -> usize {
    let root = Archive::new(Objects::default());
    for object in bytes.split(|byte| *byte == 0xFE) {
        let mut parts = object.splitn(2, |byte| *byte == b'\n');
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default());
        root.put(&name, parts.next().unwrap_or_default().to_vec()).expect("it is in memory");
    }
    let Ok(BackupHistory { archive, catalog, .. }) = root.select_history(None) else { return 0 };
    archive.verify(&catalog).expect("it is in memory");
    let moments = RestorePlan::restorable_time_ranges(&catalog).into_iter().flat_map(|window| {
        [
            RestorePoint::Time(*window.start()),
            RestorePoint::Position(ChangeStreamPosition { time: *window.end(), number: 1 }),
        ]
    });
    let mut commands = 0;
    for plan in moments
        .chain([RestorePoint::End])
        .filter_map(|until| RestorePlan::new(&catalog, until).ok())
    {
        // Any error is a valid outcome.
        let _ = plan.read_saved_settings(&archive);
        let _ = plan.replay(&archive, &mut |entry| {
            decode_single_command(&mut Decoder::default(), &entry.command)?;
            assert_request_count(&entry.command, 1);
            commands += 1;
            Ok::<(), Error>(())
        });
    }
    commands
}
