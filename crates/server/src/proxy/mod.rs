//! The way of requests and messages to other nodes.

pub(crate) mod leader_client;
pub(crate) mod peer_replies;
pub(crate) mod relay;
pub(crate) mod replicated;
