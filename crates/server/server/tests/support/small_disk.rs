//! A real volume of limited size, for tests that need a full disk.

#![allow(dead_code, reason = "each test program uses a part")]

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const PREFIX: &str = "aryavarth-test";

/// A dedicated `tmpfs` mount, which is unmounted when this value is dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a `tmpfs` of the given size at the path `mount_point`. Requires root.
    pub fn mount(mount_point: &Path, megabytes: u32) -> SmallDisk {
        sweep();
        std::fs::create_dir_all(mount_point).unwrap();
        let name = format!("{PREFIX}-{}", std::process::id());
        let size = format!("size={megabytes}m");
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, &name])
            .arg(mount_point)
            .status();
        assert!(mount.unwrap().success(), "`mount` failed at {}", mount_point.display());
        SmallDisk(mount_point.to_owned())
    }

    /// Fills all remaining space on the volume with a ballast file.
    pub fn fill(&self) {
        let mut ballast = File::options().create(true).append(true).open(self.ballast()).unwrap();
        while ballast.write_all(&[7; 1 << 16]).is_ok() {}
        while ballast.write_all(&[7; 512]).is_ok() {}
    }

    /// Removes the ballast file, which frees the space that it occupied.
    pub fn remove_ballast(&self) {
        std::fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

fn unmount(place: &Path) {
    let _ = Command::new("umount").arg("-l").arg(place).stderr(Stdio::null()).status();
}

/// Unmounts the volumes left behind by test runs that were killed.
fn sweep() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    for line in mounts.lines() {
        let mut words = line.split(' ');
        let (Some(name), Some(place)) = (words.next(), words.next()) else { continue };
        let owner = name.strip_prefix(PREFIX).and_then(|rest| rest.strip_prefix('-'));
        if owner.is_some_and(|owner| !Path::new("/proc").join(owner).exists()) {
            unmount(Path::new(place));
        }
    }
}
