//! Computes the key permissions for JSON commands that write at a path without returning a value.
//!
//! A path filter compares stored values, and the reply reveals whether it matched. A path with a
//! filter therefore also requires read permission.

use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_jsonpath::Path;
use aryavarth_resp::Arguments;

/// The index of the first path argument.
const PATH: usize = 2;

/// Returns the key flags for `JSON.SET` and `JSON.MERGE`.
pub(super) fn key_flags_for_update(args: &dyn Arguments) -> KeyFlags {
    update_at(args, [PATH].into_iter())
}

/// Returns the key flags for `JSON.MSET`, which apply to all its keys.
pub(super) fn key_flags_for_mset(args: &dyn Arguments) -> KeyFlags {
    update_at(args, (PATH..args.count()).step_by(3))
}

/// Returns the key flags for `JSON.DEL` and `JSON.FORGET`.
pub(super) fn key_flags_for_delete(args: &dyn Arguments) -> KeyFlags {
    match filters(args, PATH) {
        true => const { KeyFlags::parse("RW access delete") },
        false => const { KeyFlags::parse("RW delete") },
    }
}

fn update_at(args: &dyn Arguments, mut paths: impl Iterator<Item = usize>) -> KeyFlags {
    match paths.any(|path| filters(args, path)) {
        true => const { KeyFlags::parse("RW access update") },
        false => const { KeyFlags::parse("RW update") },
    }
}

fn filters(args: &dyn Arguments, path: usize) -> bool {
    path < args.count() && Path::may_have_filter(args.argument(path))
}
