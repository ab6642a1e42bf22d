//! A test client that runs commands on a server without starting its threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aryavarth::disk::sim::SimDisk;
use aryavarth_connections::clients::{IdChoice, Origin};
use aryavarth_connections::net::ColdReads;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::context::{Mode, Visibility};
use aryavarth_keyspace::testing::RefusingLog;
use aryavarth_node::Start;
use aryavarth_resp::{Args, OwnedRequest, Protocol, Reply};
use aryavarth_settings::{Config, Sources};
use aryavarth_write_path::{Log, QueueId, Routing, TouchedQueues, WriteQueues};

use super::registry;
use crate::run::{ServerContext, Turn};
use crate::startup::assemble;
use crate::tls::{self, Tls};

pub struct Client<'s> {
    turn: Turn<'s>,
    pub session: Session,
}

impl Client<'_> {
    /// Sets up the execution context for the request `words`, and calls `run` instead of the
    /// command's handler.
    pub fn during<R>(
        &mut self,
        words: &[&str],
        run: impl FnOnce(&mut ServerContext<'_, '_>, Args<'_>) -> R,
    ) -> R {
        let request = OwnedRequest::of(words.iter().map(|word| word.as_bytes()));
        let args = request.args();
        let entry = registry::resolve(&args).unwrap().entry();
        let how = (Mode::Single, Visibility::Uncommitted);
        let mut cx =
            ServerContext::new(&mut self.turn, &mut self.session, entry, QueueId::FIRST, how);
        cx.turn.access.allow_making_room();
        run(&mut cx, args)
    }

    pub fn run(&mut self, words: &[&str]) -> String {
        self.during(words, run)
    }
}

pub fn run(cx: &mut ServerContext<'_, '_>, args: Args<'_>) -> String {
    let mut bytes = Vec::new();
    cx.run(args, &mut Reply::new(&mut bytes, Protocol::Two)).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Calls `test` with a client for a new server, and a flag that makes the log reject batches when
/// set.
pub fn with_client(test: impl FnOnce(&mut Client<'_>, &AtomicBool)) {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    let (mut server, _) = assemble(disk, config, &Sources::default(), tls, &Start::Resume).unwrap();
    let log = Arc::new(RefusingLog::new(server.data.store_for_tests().clone()));
    Arc::get_mut(&mut Arc::get_mut(&mut server).unwrap().data)
        .unwrap()
        .replace_queues(WriteQueues::new(Routing::One, [Arc::clone(&log) as Arc<dyn Log>]));
    let cold_reads = ColdReads::default();
    let touched = TouchedQueues::default();
    let client = server.clients.add_as(IdChoice::default(), Origin::File("peer".into()), 0, 0);
    let session = Session::new(client, server.acl.default_login());
    let turn = Turn::new(&server, 0, session.sender(), &cold_reads, &touched);
    test(&mut Client { turn, session }, &log.refuses);
}
