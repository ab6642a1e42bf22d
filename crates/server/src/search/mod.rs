//! How commands read search indexes, which the crate `indexer` keeps. The definitions are stored with the
//! libraries of functions.

pub(crate) mod call;
pub(crate) mod question;
