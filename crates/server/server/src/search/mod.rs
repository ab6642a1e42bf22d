//! How commands read search indexes, which the crate `indexer` keeps. The definitions are stored with the
//! libraries of functions.

pub(crate) mod backpressure;
pub(crate) mod call;
pub(crate) mod permission;
pub(crate) mod request;
pub(crate) mod status;
