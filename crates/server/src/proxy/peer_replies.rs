//! Memory of replies that are forwarded between nodes. It counts as memory of clients on both nodes, so
//! other clients are evicted, or get shorter replies, before the nodes run out of memory.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::server::Server;

/// Length from which on a reply is counted, in bytes.
const COUNTED_FROM: usize = 64 << 10;

/// A reply, until its last reader drops it.
struct Counted {
    server: Weak<Server>,
    reply: Bytes,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Some(server) = self.server.upgrade() {
            server.data.memory.change(self.reply.len(), 0);
        }
    }
}

/// Counts a reply that another node gets, or has sent.
pub(super) fn count(server: &Arc<Server>, reply: Bytes) -> Bytes {
    if reply.len() < COUNTED_FROM {
        return reply;
    }
    server.data.memory.change(0, reply.len());
    Bytes::from_owner(Counted { server: Arc::downgrade(server), reply })
}

#[cfg(test)]
#[cfg(feature = "simulation")]
mod tests {
    use super::*;
    use crate::command::client_for_tests::with_client;

    #[test]
    fn a_reply_counts_until_its_last_copy_is_dropped() {
        with_client(|client, _| {
            let server = client.during(&["PING"], |cx, _| Arc::clone(cx.server()));
            let before = server.data.memory.total();
            let reply = count(&server, Bytes::from(vec![0; COUNTED_FROM]));
            let copy = reply.clone();
            drop(reply);
            assert_eq!(server.data.memory.total(), before + COUNTED_FROM);
            drop(copy);
            assert_eq!(server.data.memory.total(), before);
        });
    }
}
