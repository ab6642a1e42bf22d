//! Requests between nodes, beside those of Raft.
//!
//! | file | what |
//! |---|---|
//! | `messages.rs` | requests and responses, and their bytes |
//! | `client.rs` | sending a request to a node |
//! | `requests.rs` | sending a request to the leader of the meta group; answering |

mod base64_field;
pub(crate) mod client;
pub(crate) mod messages;
pub(crate) mod requests;
