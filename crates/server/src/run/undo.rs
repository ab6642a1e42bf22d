//! Takes back what a script or a transaction has done so far.

use aryavarth_resp::Reply;
use aryavarth_topology::Database;
use aryavarth_write_path::{BatchId, Savepoint};

use crate::run::ServerContext;

/// The state before the first command. The queue must stay locked from then on.
#[derive(Clone, Copy)]
pub(super) struct UndoPoint {
    pub savepoint: Savepoint,
    /// The length of the replies before it.
    pub reply_start: usize,
    published: usize,
    database: Database,
    depends: Option<BatchId>,
}

impl UndoPoint {
    pub fn new(cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) -> UndoPoint {
        UndoPoint {
            savepoint: cx.queue().savepoint(),
            reply_start: reply.buffer().len(),
            published: cx.turn.published.len(),
            database: cx.session.database,
            depends: cx.call.depends,
        }
    }

    /// Discards the writes, messages and replies since this point, and undoes `SELECT`.
    pub fn restore(self, cx: &mut ServerContext<'_, '_>, reply: &mut Reply<'_>) {
        cx.queue().roll_back(self.savepoint);
        reply.buffer().truncate(self.reply_start);
        cx.turn.published.truncate(self.published);
        cx.session.select(self.database);
        cx.call.depends = self.depends;
    }
}
