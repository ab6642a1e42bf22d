//! Pauses while replicas are sent, installed or removed, so that clients keep the CPU and the
//! disk.
//!
//! A new node needs snapshots of most shards, and the nodes that it relieves have as many replicas
//! to remove.

use aryavarth::disk::CpuThrottle;

pub(crate) struct Throttle(CpuThrottle);

impl Throttle {
    pub fn begin() -> Throttle {
        Throttle(CpuThrottle::start())
    }

    /// Call this after each piece of work. Blocks.
    pub fn rest(&mut self) {
        #[cfg(feature = "simulation")]
        if crate::simulation::Host::current().is_some() {
            return;
        }
        self.0.pause();
    }
}
