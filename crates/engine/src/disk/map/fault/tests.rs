//! Tests signals that the handler must not recover from. Each test reruns itself in a child process
//! with [`ROLE`] set, and checks how the child exits.

#![expect(clippy::undocumented_unsafe_blocks, reason = "children made to die by their signals")]

use std::env;
use std::fs::File;
use std::hint::black_box;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, exit};
use std::sync::atomic::AtomicBool;
use std::thread;

use memmap2::{MmapOptions, MmapRaw};

use super::*;
use crate::disk::map::Mapping;

const ROLE: &str = "ARYAVARTH_TEST_FAULT_CHILD";
/// A size in bytes that is at least one page on any platform.
const PAGE: usize = 64 << 10;
const HANDLED: i32 = 42;
const SURVIVED: i32 = 43;

/// Reruns the test `name` in a child process and returns its exit status.
fn run_child(name: &str) -> ExitStatus {
    let module = module_path!().split_once("::").unwrap().1;
    let output = Command::new(env::current_exe().unwrap())
        .args([&format!("{module}::{name}"), "--exact", "--nocapture"])
        .env(ROLE, name)
        .output()
        .unwrap();
    output.status
}

fn is_child(name: &str) -> bool {
    env::var(ROLE).is_ok_and(|role| role == name)
}

fn empty_file() -> File {
    tempfile::tempfile().unwrap()
}

/// Creates a mapping that faults on access but is not registered with the handler.
fn foreign() -> MmapRaw {
    MmapOptions::new().len(PAGE).map_raw(&empty_file()).unwrap()
}

fn touch(mapping: &MmapRaw) {
    black_box(unsafe { mapping.as_ptr().read_volatile() });
}

/// Installs the handler, and checks that it recovers from a fault in a registered mapping.
fn survive_a_fault_of_ours() {
    let mapping = Mapping::read_only(&empty_file(), PAGE).unwrap();
    assert_eq!(black_box(mapping.slice(0, 1)), [0]);
    assert!(mapping.has_faulted());
}

fn set_previous(handler: usize, flags: c_int) {
    let mut action = default_action();
    action.sa_sigaction = handler;
    action.sa_flags = flags;
    set_action(&action).unwrap();
}

fn send_to_self() {
    unsafe { libc::raise(libc::SIGBUS) };
}

#[test]
fn a_fault_elsewhere_kills_as_before() {
    const NAME: &str = "a_fault_elsewhere_kills_as_before";
    if is_child(NAME) {
        survive_a_fault_of_ours();
        touch(&foreign());
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).signal(), Some(libc::SIGBUS));
}

#[test]
fn a_fault_in_a_released_range_kills_as_before() {
    const NAME: &str = "a_fault_in_a_released_range_kills_as_before";
    if is_child(NAME) {
        survive_a_fault_of_ours();
        let memory = foreign();
        let start = memory.as_ptr() as usize;
        drop(unsafe { FaultRegistration::new(start, memory.len(), Protection::Read) }.unwrap());
        touch(&memory);
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).signal(), Some(libc::SIGBUS));
}

extern "C" fn exit_with_details(_: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    let details = unsafe { &*info };
    let known = !context.is_null() && !unsafe { details.si_addr() }.is_null();
    unsafe { libc::_exit(if known { HANDLED } else { SURVIVED }) };
}

extern "C" fn exit_plainly(signal: c_int) {
    unsafe { libc::_exit(if signal == libc::SIGBUS { HANDLED } else { SURVIVED }) };
}

#[test]
fn an_earlier_handler_gets_the_faults_elsewhere() {
    const NAME: &str = "an_earlier_handler_gets_the_faults_elsewhere";
    if is_child(NAME) {
        let handler: extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void) = exit_with_details;
        set_previous(handler as usize, libc::SA_SIGINFO);
        survive_a_fault_of_ours();
        touch(&foreign());
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).code(), Some(HANDLED));
}

#[test]
fn an_earlier_handler_without_details_gets_them_too() {
    const NAME: &str = "an_earlier_handler_without_details_gets_them_too";
    if is_child(NAME) {
        let handler: extern "C" fn(c_int) = exit_plainly;
        set_previous(handler as usize, 0);
        survive_a_fault_of_ours();
        touch(&foreign());
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).code(), Some(HANDLED));
}

#[test]
fn a_signal_that_was_sent_kills_by_default() {
    const NAME: &str = "a_signal_that_was_sent_kills_by_default";
    if is_child(NAME) {
        set_previous(libc::SIG_DFL, 0);
        survive_a_fault_of_ours();
        send_to_self();
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).signal(), Some(libc::SIGBUS));
}

#[test]
fn a_signal_that_was_ignored_stays_ignored_but_a_fault_is_not() {
    const NAME: &str = "a_signal_that_was_ignored_stays_ignored_but_a_fault_is_not";
    if is_child(NAME) {
        set_previous(libc::SIG_IGN, 0);
        survive_a_fault_of_ours();
        send_to_self();
        survive_a_fault_of_ours();
        if env::var("ARYAVARTH_TEST_THEN").is_ok() {
            touch(&foreign());
        }
        exit(SURVIVED);
    }
    assert_eq!(run_child(NAME).code(), Some(SURVIVED));
    let output = Command::new(env::current_exe().unwrap())
        .args([&format!("{}::{NAME}", module_path!().split_once("::").unwrap().1), "--exact"])
        .envs([(ROLE, NAME), ("ARYAVARTH_TEST_THEN", "touch")])
        .output()
        .unwrap();
    assert_eq!(output.status.signal(), Some(libc::SIGBUS));
}

/// A writer switches the slot between a range below `ADDRESS` and a range above it. A torn read
/// could combine their bounds into a range that contains `ADDRESS`.
#[test]
fn a_concurrently_modified_range_is_never_read_torn() {
    const ADDRESS: usize = 5_000;
    static SLOT: Slot = Slot::new();
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for _ in 0..10_000_000 {
                SLOT.set(1_000, 2_000, Protection::Read);
                SLOT.set(9_000, 10_000, Protection::Read);
            }
            done.store(true, Ordering::Release);
        });
        let mut seen = 0_u64;
        let mut is_last = false;
        while !is_last {
            is_last = done.load(Ordering::Acquire);
            if let Some((start, end)) = SLOT.range() {
                assert!(!(start..end).contains(&ADDRESS), "{start}..{end}");
                assert!([(0, 0), (1_000, 2_000), (9_000, 10_000)].contains(&(start, end)));
                seen += 1;
            }
        }
        assert!(seen > 0);
    });
}
