//! What a server does when the machine fails it: nothing acknowledged is lost, nothing is applied
//! twice, reads go on, and every answer says what is so.

mod changes;
mod cold;
mod corruption;
mod crash;
mod full_disk;
mod machine;
mod replacement;
mod scripts;
mod sync;
