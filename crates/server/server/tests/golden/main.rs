//! Golden tests. Each script in `tests/scripts/*.txt` contains commands and their expected replies,
//! formatted as `redis-cli` prints them.
//!
//! ```text
//! # A remark.
//! > SET name "john doe"
//! OK
//! @other                         switches to the connection named `other`
//! > GET name
//! "john doe"
//! > TTL name
//! (integer) <98..100>
//! ```
//!
//! Each script runs against its own server. Output that varies between runs is matched with
//! placeholders: `<98..100>` matches an integer in that range, `<any>` matches any text, and
//! `<lines>` matches any lines. Scripts can also use these directives:
//!
//! ```text
//! !config NAME VALUE             before the first command; {dir} is the server's directory
//! !cluster 4                     bootstraps a cluster with 4 shards; with 0, waits to join one
//! !restart                       restarts the server on the same directory
//! !sleep 5ms                     advances a standalone server's otherwise frozen expiry clock
//! ~> COMMAND                     repeats the command until it gets this reply, for background work
//! !raw BYTES                     sends bytes, with escapes as in "…", and shows the response
//! !send BYTES                    sends bytes and shows nothing
//! !block BYTES                   sends a command, and continues once it blocks on a key
//! !saved                         waits until `BGSAVE` has finished
//! !read                          shows one more reply
//! !close                         closes the connection
//! ```
//!
//! `UPDATE=1 cargo test -p aryavarth-server --test golden` rewrites the scripts with the current
//! replies, so review the diff afterwards. `ONLY=name` runs only the scripts whose names contain
//! `name`.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod atomic;
mod compatibility;
#[path = "../support/embedded.rs"]
mod embedded;
mod host;
mod script;
#[path = "../support/test_disk.rs"]
mod test_disk;

use std::path::Path;

/// The counting allocator of the server binary, installed here so that the in-process servers
/// measure memory in the same way.
#[global_allocator]
static ALLOCATOR: aryavarth_base::heap::CountingAllocator = aryavarth_base::heap::CountingAllocator;

#[test]
fn golden_scripts_get_the_expected_replies() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    aryavarth_testkit::golden::check_golden_scripts(&scripts, script::run);
}
