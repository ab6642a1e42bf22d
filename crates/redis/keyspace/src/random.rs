//! Random numbers that are not used for anything security-sensitive. In a simulation, they are
//! determined by its seed.

use fastrand::Rng;

pub fn random() -> u64 {
    #[cfg(feature = "simulated-cluster")]
    if let Some(number) = aryavarth_base::simulation::seeded_random() {
        return number;
    }
    let mut bytes = [0; 8];
    // These numbers are not security-sensitive, so fall back to the clock if the operating system
    // provides no randomness.
    match getrandom::fill(&mut bytes) {
        Ok(()) => u64::from_ne_bytes(bytes),
        Err(_) => aryavarth_base::clock::monotonic_now().as_nanos() as u64,
    }
}

/// Returns a freshly seeded random number generator, without making a system call.
#[cfg(not(feature = "simulated-cluster"))]
pub fn generator() -> Rng {
    Rng::new()
}

/// Returns a random number generator whose seed is derived from the simulation's seed.
#[cfg(feature = "simulated-cluster")]
pub fn generator() -> Rng {
    Rng::with_seed(random())
}
