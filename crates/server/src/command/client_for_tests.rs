//! A client of a server without threads, for tests of commands.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::KvStore;
use aryavarth::disk::sim::SimDisk;

use super::registry;
use crate::clients::Origin;
use crate::cluster::Start;
use crate::config::{Config, Sources};
use crate::data::context::{Context, Mode, Visibility};
use crate::data::turn::Turn;
use crate::net::ColdReads;
use crate::resp::{Args, OwnedRequest, Protocol, Reply};
use crate::session::Session;
use crate::startup::assemble;
use crate::tls::{self, Tls};
use crate::write_path::{
    Accepted, BatchError, BatchNumber, Log, Proposed, QueueId, Routing, TouchedQueues, WriteQueues,
};

/// A log that refuses all batches while `refuses` is set.
struct RefusingLog {
    store: KvStore,
    refuses: AtomicBool,
}

impl Log for RefusingLog {
    fn propose(&self, proposed: &Arc<Proposed>) -> Result<Accepted, BatchError> {
        if self.refuses.load(Ordering::SeqCst) {
            return Err(BatchError::NotLed);
        }
        self.store.write_unsynced(&proposed.batch)?;
        Ok(Accepted::Committed)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("no batch is in flight before {}", number.0);
    }
}

pub struct Client<'s> {
    turn: Turn<'s>,
    pub session: Session,
}

impl Client<'_> {
    /// Calls `run` in place of the command.
    pub fn during<R>(
        &mut self,
        words: &[&str],
        run: impl FnOnce(&mut Context<'_, '_>, Args<'_>) -> R,
    ) -> R {
        let request = OwnedRequest::of(words.iter().map(|word| word.as_bytes()));
        let args = request.args();
        let entry = registry::resolve(&args).unwrap().entry();
        let how = (Mode::Single, Visibility::Uncommitted);
        let mut cx = Context::new(&mut self.turn, &mut self.session, entry, QueueId::FIRST, how);
        cx.turn.may_make_room = true;
        run(&mut cx, args)
    }

    pub fn run(&mut self, words: &[&str]) -> String {
        self.during(words, run)
    }
}

pub fn run(cx: &mut Context<'_, '_>, args: Args<'_>) -> String {
    let mut bytes = Vec::new();
    cx.run(args, &mut Reply::new(&mut bytes, Protocol::Two)).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Calls `test` with a client of a new server, and with the flag that makes the log refuse batches.
pub fn with_client(test: impl FnOnce(&mut Client<'_>, &AtomicBool)) {
    let create = |store| RefusingLog { store, refuses: AtomicBool::new(false) };
    with_log(create, |client, log| test(client, &log.refuses));
}

/// Calls `test` with a client of a new server whose log `create` returns.
pub fn with_log<L: Log + 'static>(
    create: impl FnOnce(KvStore) -> L,
    test: impl FnOnce(&mut Client<'_>, &L),
) {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    let (mut server, _) = assemble(disk, config, &Sources::default(), tls, &Start::Resume).unwrap();
    let log = Arc::new(create(server.store.clone()));
    Arc::get_mut(&mut server).unwrap().write_queues =
        WriteQueues::new(Routing::One, [Arc::clone(&log) as Arc<dyn Log>]);
    let (cold_reads, touched) = (ColdReads::default(), TouchedQueues::default());
    let client = server.clients.add(Origin::File("peer".into()), 0, 0);
    let session = Session::new(client, server.acl.default_login());
    let turn = Turn::new(&server, 0, session.sender, &cold_reads, &touched);
    test(&mut Client { turn, session }, &log);
}
