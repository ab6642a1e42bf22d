//! Memory accounting for replies forwarded between nodes. Such a reply counts as client memory on
//! both the sending and the receiving node. Each node can therefore evict other clients, or limit
//! the size of their replies, before it runs out of memory.

use std::sync::Arc;

use bytes::Bytes;

use aryavarth_keyspace::memory::ClientMemory;

/// Minimum length in bytes for a reply to be counted as client memory.
const COUNTED_FROM: usize = 64 << 10;

/// A reply that counts as client memory until the last reference to it is dropped.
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
        self.memory.update_usage(self.reply.len(), 0);
    }
}

/// Charges a reply that is sent to or received from another node to the client memory budget.
pub(super) fn track_memory(memory: &Arc<ClientMemory>, reply: Bytes) -> Bytes {
    if reply.len() < COUNTED_FROM {
        return reply;
    }
    memory.update_usage(0, reply.len());
    Bytes::from_owner(Counted { memory: Arc::clone(memory), reply })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_counts_until_its_last_copy_is_dropped() {
        let memory = Arc::new(ClientMemory::new(1 << 30));
        let reply = track_memory(&memory, Bytes::from(vec![0; COUNTED_FROM]));
        let copy = reply.clone();
        drop(reply);
        assert_eq!(memory.total_bytes(), COUNTED_FROM);
        drop(copy);
        assert_eq!(memory.total_bytes(), 0);
    }
}
