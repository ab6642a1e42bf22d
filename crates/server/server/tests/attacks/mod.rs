//! Attacks on a real process: requests with the largest arguments, replies that no client reads, guessed
//! passwords, forged lines of the log.
//!
//! Most of these servers have 2 GB of address space (`ulimit -v`). To be quick, the tests set 32 MB for
//! the longest argument, unless they are about longer ones. All other limits are the defaults.

mod largest;
mod process;
mod secrets;
mod traces;
mod unread;
