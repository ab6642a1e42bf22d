//! A test client that runs commands on a server without starting its threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use aryavarth::disk::sim::SimDisk;
use aryavarth_connections::clients::{ClientIdAssignment, ConnectionOrigin};
use aryavarth_connections::net::ColdReadDetector;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::handles::context::{CommandMode, Visibility};
use aryavarth_keyspace::testing::RejectingLog;
use aryavarth_node::StartupMode;
use aryavarth_resp::{Args, OwnedRequest, Protocol, Reply};
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_write_path::{Log, QueueId, QueueRouting, TouchedQueues, WriteQueues};

use super::registry;
use crate::run::{RequestExecutor, ServerContext};
use crate::startup::build_server;
use crate::tls::{self, Tls};

pub struct Client<'s> {
    turn: RequestExecutor<'s>,
    pub session: Session,
}

impl Client<'_> {
    /// Sets up the execution context for the given request, and calls `run` instead of the
    /// command's handler.
    pub fn with_context<R>(
        &mut self,
        words: &[&str],
        run: impl FnOnce(&mut ServerContext<'_, '_>, Args<'_>) -> R,
    ) -> R {
        let request = OwnedRequest::from_arguments(words.iter().map(|word| word.as_bytes()));
        let args = request.args();
        let entry = registry::resolve(&args).unwrap().as_resolved();
        let how = (CommandMode::Single, Visibility::Uncommitted);
        let mut cx =
            ServerContext::new(&mut self.turn, &mut self.session, entry, QueueId::FIRST, how);
        cx.turn.access.enable_auto_propose();
        run(&mut cx, args)
    }

    pub fn run(&mut self, words: &[&str]) -> String {
        self.with_context(words, run)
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
    let (mut server, _) =
        build_server(disk, config, &ConfigSources::default(), tls, &StartupMode::Resume).unwrap();
    let log = Arc::new(RejectingLog::new(server.data.store_for_tests().clone()));
    Arc::get_mut(&mut Arc::get_mut(&mut server).unwrap().data)
        .unwrap()
        .replace_queues(WriteQueues::new(QueueRouting::One, [Arc::clone(&log) as Arc<dyn Log>]));
    let cold_reads = ColdReadDetector::default();
    let touched = TouchedQueues::default();
    let client = server.clients.register(
        ClientIdAssignment::default(),
        ConnectionOrigin::File("peer".into()),
        0,
        0,
    );
    let session = Session::new(client, server.acl.default_login());
    let turn = RequestExecutor::new(&server, 0, session.request_origin(), &cold_reads, &touched);
    test(&mut Client { turn, session }, &log.refuses);
}
