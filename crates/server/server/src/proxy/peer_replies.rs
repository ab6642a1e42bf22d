//! Memory of replies that are forwarded between nodes. It counts as memory of clients on both nodes, so
//! other clients are evicted, or get shorter replies, before the nodes run out of memory.

use std::sync::Arc;

use bytes::Bytes;

use aryavarth_keyspace::memory::ClientMemory;

/// Length from which on a reply is counted, in bytes.
const COUNTED_FROM: usize = 64 << 10;

/// A reply, until its last reader drops it.
struct Counted {
    memory: Arc<ClientMemory>,
    reply: Bytes,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.reply
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.memory.change(self.reply.len(), 0);
    }
}

/// Counts a reply that another node gets, or has sent.
pub(super) fn count(memory: &Arc<ClientMemory>, reply: Bytes) -> Bytes {
    if reply.len() < COUNTED_FROM {
        return reply;
    }
    memory.change(0, reply.len());
    Bytes::from_owner(Counted { memory: Arc::clone(memory), reply })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_counts_until_its_last_copy_is_dropped() {
        let memory = Arc::new(ClientMemory::new(1 << 30));
        let reply = count(&memory, Bytes::from(vec![0; COUNTED_FROM]));
        let copy = reply.clone();
        drop(reply);
        assert_eq!(memory.total(), COUNTED_FROM);
        drop(copy);
        assert_eq!(memory.total(), 0);
    }
}
