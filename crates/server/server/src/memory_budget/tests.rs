//! Tests of the memory budget for typical containers. The helper functions take and return
//! megabytes.

use aryavarth::DiskFullness;

use super::*;

const MB: u64 = 1 << 20;

fn plan(measured: &MemoryMeasurement) -> MemoryBudget {
    BudgetPlanner::default().plan(measured, &Config::default())
}

fn space(free: u64) -> DiskSpaceStats {
    DiskSpaceStats { free: free * MB, reserved: 5 * MB, fullness: DiskFullness::Ample }
}

fn index_limit(planner: &mut BudgetPlanner, usable: u64, left: u64, index: u64) -> u64 {
    let measured = MemoryMeasurement {
        usable: usable * MB,
        left: Some(left * MB),
        stats: Stats { keys: index * MB / BYTES_PER_INDEX_ENTRY, ..Stats::default() },
        ..MemoryMeasurement::default()
    };
    (planner.index_entry_limit(&measured) * BYTES_PER_INDEX_ENTRY).div_ceil(MB)
}

/// Returns a measurement of a 128 MB container whose log and 5 MB space reserve are on a large
/// tmpfs. The size limit for the files is already set to the amount of memory that the process
/// leaves unused.
fn on_tmpfs(log: u64, process: u64) -> MemoryMeasurement {
    let files = log + 5;
    let limit = 128 - 12 - process;
    let excess = files.saturating_sub(limit) * MB;
    MemoryMeasurement {
        usable: 128 * MB,
        left: Some((128 - process - files) * MB),
        anonymous: process * MB,
        clients: 0,
        demand: 0,
        stats: Stats { log_bytes: log * MB, keys: 1000, ..Stats::default() },
        space: Some(space(limit.saturating_sub(files))),
        files: Some(FileUsage { on_heap: 0, on_tmpfs: Some(files * MB), excess }),
    }
}

fn live_limit(measured: &MemoryMeasurement) -> u64 {
    let room = plan(measured).room;
    assert!(room.is_in_memory());
    room.max_live_bytes(false).unwrap().div_ceil(MB)
}

#[test]
fn the_index_gets_a_share_of_the_memory() {
    let of = |usable| index_limit(&mut BudgetPlanner::default(), usable, usable, 0);
    assert_eq!([16, 64, 1024].map(of), [1, 28, 700]);
}

#[test]
fn other_uses_of_memory_stop_the_index_but_do_not_shrink_it() {
    let planner = &mut BudgetPlanner::default();
    assert_eq!(index_limit(planner, 256, 46, 50), 80);
    assert_eq!(index_limit(planner, 256, 10, 70), 70);
    assert_eq!(index_limit(planner, 256, 2, 71), 70, "writes in flight are evicted again");
    assert_eq!(index_limit(planner, 256, 2, 30), 70, "the allocator keeps freed memory");
    assert_eq!(index_limit(planner, 256, 200, 30), 163);
    assert_eq!(index_limit(planner, 256, 0, 1), 16, "a small index is not the cause");
}

#[test]
fn a_cache_gets_four_fifths_of_a_small_volume() {
    let stats = Stats { log_bytes: 90 * MB, ..Stats::default() };
    let log_room = |free, files| {
        let space = Some(space(free));
        plan(&MemoryMeasurement {
            usable: 1 << 40,
            stats,
            space,
            files,
            ..MemoryMeasurement::default()
        })
        .room
        .log
    };
    assert_eq!(log_room(30, None), Some(LogSizeLimit::Volume(100 * MB)));
    assert_eq!(log_room(2000, None), None);
    let tmpfs = FileUsage { on_tmpfs: Some(95 * MB), ..FileUsage::default() };
    assert_eq!(log_room(30, Some(tmpfs)), Some(LogSizeLimit::Volume(100 * MB)));
}

#[test]
fn the_limits_of_files_in_memory_do_not_depend_on_how_full_they_are() {
    for log in [10, 60, 100] {
        let measured = on_tmpfs(log, 11);
        assert_eq!((plan(&measured).files / MB, live_limit(&measured)), (105, 90));
        assert!(plan(&measured).caches > measured.stats.log_bytes);
    }
}

#[test]
fn files_in_memory_give_way_to_the_process_and_the_index() {
    let measured = on_tmpfs(100, 18);
    assert_eq!((plan(&measured).files / MB, live_limit(&measured)), (98, 84));
    assert!(plan(&measured).room.records > Some(1_000_000));
}

#[test]
fn clients_get_only_the_memory_that_files_have_left() {
    assert_eq!([10, 60, 100].map(|log| plan(&on_tmpfs(log, 11)).clients / MB), [32, 26, 8]);
}

#[test]
fn files_make_room_for_large_commands() {
    let files =
        |demand| plan(&MemoryMeasurement { demand: demand * MB, ..on_tmpfs(100, 11) }).files / MB;
    assert_eq!([8, 18].map(files), [105, 78]);
    assert_eq!(plan(&on_tmpfs(78 - 5, 11)).clients / MB, 18);
}

#[test]
fn a_server_without_eviction_keeps_room_for_its_live_records() {
    let files = |live| {
        let mut measured = MemoryMeasurement { demand: 18 * MB, ..on_tmpfs(100, 11) };
        measured.stats.live_bytes = live * MB;
        plan(&measured).files / MB
    };
    assert_eq!([40, 80].map(files), [78, 105]);
}

#[test]
fn files_count_even_if_they_were_charged_to_an_earlier_container() {
    let measured = MemoryMeasurement { left: Some(117 * MB), ..on_tmpfs(100, 11) };
    assert_eq!(plan(&measured).files / MB, 110);
}

#[test]
fn other_programs_cannot_take_all_memory_from_the_files() {
    let measured = MemoryMeasurement { left: Some(0), ..on_tmpfs(1, 11) };
    assert_eq!(plan(&measured).files / MB, 5 + 8);
}
