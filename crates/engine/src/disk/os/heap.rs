//! Returns free heap memory to the operating system.

/// Releases all free heap pages to the operating system. Without this call, glibc retains most of
/// them.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub fn return_free_memory() {
    // SAFETY: the function takes no pointer, and any thread may call it at any time.
    unsafe { libc::malloc_trim(0) };
}

/// Does nothing, because only glibc has `malloc_trim`.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn return_free_memory() {}
