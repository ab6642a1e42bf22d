//! Checks that the allocator returns a thread's freed memory to the operating system. The test runs
//! alone in its process.

#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::hint::black_box;

use aryavarth_os::heap::limit_retained_memory;
use aryavarth_os::process::resident_memory;

#[test]
fn free_memory_is_returned_also_after_a_large_block() {
    limit_retained_memory(256 << 20);
    let before = resident_memory();
    let allocate = || {
        drop(black_box(vec![1_u8; 24 << 20]));
        drop(black_box([(); 80].map(|()| vec![1_u8; 256 << 10])));
    };
    std::thread::spawn(allocate).join().unwrap();
    let kept = resident_memory().saturating_sub(before);
    assert!(kept < 4 << 20, "{kept} bytes");
}
