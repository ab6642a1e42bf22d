//! Runs a [`TestServer`] inside the test process, so that the test can inspect its internal state.
//! This helper is not part of the test kit, because the engine's tests would then depend on the
//! server.

#![allow(dead_code, reason = "each test program uses a part")]

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use aryavarth_server::{Error, Running, Server};
use aryavarth_settings::{Config, Sources};
use aryavarth_testkit::TestServer;

/// A server that runs inside the test process. Dropping it shuts the server down and asserts that
/// the shutdown succeeds. A panic in any server thread terminates the test binary.
pub struct Embedded {
    running: Option<Running>,
    setup: TestServer,
}

impl Embedded {
    /// Creates the server without starting it.
    pub fn new(setup: TestServer) -> Embedded {
        aryavarth_testkit::exit_on_server_panic();
        Embedded { running: None, setup }
    }

    pub fn start(setup: TestServer) -> Embedded {
        Embedded::start_by(setup, aryavarth_server::start)
    }

    /// Starts the server with a custom `start` function, which may change settings, choose a disk,
    /// or bootstrap a cluster.
    pub fn start_by(
        setup: TestServer,
        start: impl FnOnce(Config, &Sources) -> Result<Running, Error>,
    ) -> Embedded {
        let mut server = Embedded::new(setup);
        server.launch(Sources::default(), start).unwrap();
        server
    }

    /// Starts the server with settings from `sources` in addition to its flags.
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

    /// Shuts the server down gracefully if it is running, and returns any fatal error from its run
    /// or shutdown.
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
