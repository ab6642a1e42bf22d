//! Random numbers. No secret depends on them. Those of a simulation depend on its seed.

use fastrand::Rng;

pub fn random() -> u64 {
    #[cfg(feature = "simulated-cluster")]
    if let Some(number) = aryavarth_base::simulation::seeded_random() {
        return number;
    }
    let mut bytes = [0; 8];
    // No secret depends on these numbers, so the clock will do if the operating system has none.
    match getrandom::fill(&mut bytes) {
        Ok(()) => u64::from_ne_bytes(bytes),
        Err(_) => aryavarth_base::clock::monotonic().as_nanos() as u64,
    }
}

/// A generator with a new seed. Needs no system call.
#[cfg(not(feature = "simulated-cluster"))]
pub fn generator() -> Rng {
    Rng::new()
}

/// A generator whose seed depends on that of the simulation.
#[cfg(feature = "simulated-cluster")]
pub fn generator() -> Rng {
    Rng::with_seed(random())
}
