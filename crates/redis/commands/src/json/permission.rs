//! The permissions for commands that write at a path, and reply no value.
//!
//! A filter compares values, and the reply shows whether it has matched. So a path with a filter needs
//! permission to read.

use aryavarth_acl::spec::flags::KeyFlags;
use aryavarth_jsonpath::Path;
use aryavarth_resp::Arguments;

/// The number of the first argument that is a path.
const PATH: usize = 2;

/// For `JSON.SET` and `JSON.MERGE`.
pub(super) fn to_update(args: &dyn Arguments) -> KeyFlags {
    update_at(args, [PATH].into_iter())
}

/// For `JSON.MSET`. The flags hold for all its keys.
pub(super) fn to_update_several(args: &dyn Arguments) -> KeyFlags {
    update_at(args, (PATH..args.count()).step_by(3))
}

/// For `JSON.DEL` and `JSON.FORGET`.
pub(super) fn to_delete(args: &dyn Arguments) -> KeyFlags {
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
