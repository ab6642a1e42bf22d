//! Runs a [`TestServer`] in the process of the test, which can then look into it. This is no part
//! of the test kit, as the tests of the engine would then need the server.

#![allow(dead_code, reason = "each test program uses a part")]

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use aryavarth_server::{Error, Running, Server};
use aryavarth_settings::{Config, Sources};
use aryavarth_testkit::TestServer;

/// When this is dropped, the server shuts down, which must succeed. A panic in one of its threads
/// ends the test program.
pub struct Embedded {
    running: Option<Running>,
    setup: TestServer,
}

impl Embedded {
    /// A server that is not started yet.
    pub fn new(setup: TestServer) -> Embedded {
        aryavarth_testkit::exit_on_server_panic();
        Embedded { running: None, setup }
    }

    pub fn start(setup: TestServer) -> Embedded {
        Embedded::start_by(setup, aryavarth_server::start)
    }

    /// `start` may change the settings, choose a disk, or found a cluster.
    pub fn start_by(
        setup: TestServer,
        start: impl FnOnce(Config, &Sources) -> Result<Running, Error>,
    ) -> Embedded {
        let mut server = Embedded::new(setup);
        server.launch(Sources::default(), start).unwrap();
        server
    }

    /// Starts the server with `sources` besides its flags.
    pub fn launch(
        &mut self,
        sources: Sources,
        start: impl FnOnce(Config, &Sources) -> Result<Running, Error>,
    ) -> Result<(), Error> {
        let sources = Sources { flags: self.setup.flags().to_vec(), ..sources };
        let config = Config::load(&sources).unwrap_or_else(|error| panic!("{error}"));
        self.running = Some(start(config, &sources)?);
        Ok(())
    }

    pub fn restart(&mut self) {
        self.stop().unwrap();
        self.launch(Sources::default(), aryavarth_server::start).unwrap();
    }

    pub fn running(&self) -> Option<&Running> {
        self.running.as_ref()
    }

    pub fn server(&self) -> &Arc<Server> {
        self.running().unwrap().server()
    }

    /// A graceful shutdown, if the server runs. The error says why it could not go on.
    pub fn stop(&mut self) -> Result<(), Error> {
        let Some(running) = self.running.take() else { return Ok(()) };
        running.server().shutdown();
        running.wait()
    }
}

impl Deref for Embedded {
    type Target = TestServer;

    fn deref(&self) -> &TestServer {
        &self.setup
    }
}

impl DerefMut for Embedded {
    fn deref_mut(&mut self) -> &mut TestServer {
        &mut self.setup
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        let stopped = self.stop();
        assert!(stopped.is_ok() || std::thread::panicking(), "{stopped:?}");
    }
}
