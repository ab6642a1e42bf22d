//! What a server does when the machine fails it: nothing acknowledged is lost, nothing is applied
//! twice, reads go on, and every answer says what is so.

#![allow(missing_docs, clippy::unwrap_used)]

mod changes;
mod cold;
mod corruption;
mod crash;
#[path = "../support/embedded.rs"]
mod embedded;
mod full_disk;
mod machine;
mod replacement;
mod scripts;
mod sync;
