//! Runs a [`TestServer`] inside the test process, so that the test can inspect its internal state.
//! This helper is not part of the test kit, because the engine's tests would then depend on the
//! server.

#![allow(dead_code, reason = "each test program uses a part")]

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use aryavarth_server::{Error, RunningServer, Server};
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_testkit::TestServer;

/// A server that runs inside the test process. Dropping it shuts the server down and asserts that
/// the shutdown succeeds. A panic in any server thread terminates the test binary.
pub struct InProcessServer {
    running: Option<RunningServer>,
    setup: TestServer,
}

impl InProcessServer {
    /// Creates the server without starting it.
    pub fn new(setup: TestServer) -> InProcessServer {
        aryavarth_testkit::exit_on_server_panic();
        InProcessServer { running: None, setup }
    }

    pub fn start(setup: TestServer) -> InProcessServer {
        InProcessServer::start_with_launcher(setup, aryavarth_server::start)
    }

    /// Starts the server with a custom `start` function, which may change settings, choose a disk,
    /// or bootstrap a cluster.
    pub fn start_with_launcher(
        setup: TestServer,
        start: impl FnOnce(Config, &ConfigSources) -> Result<RunningServer, Error>,
    ) -> InProcessServer {
        let mut server = InProcessServer::new(setup);
        server.launch(ConfigSources::default(), start).unwrap();
        server
    }

    /// Starts the server with settings from `sources` in addition to its flags.
    pub fn launch(
        &mut self,
        sources: ConfigSources,
        start: impl FnOnce(Config, &ConfigSources) -> Result<RunningServer, Error>,
    ) -> Result<(), Error> {
        let sources = ConfigSources { flags: self.setup.flags().to_vec(), ..sources };
        let config = Config::load(&sources).unwrap_or_else(|error| panic!("{error}"));
        self.running = Some(start(config, &sources)?);
        Ok(())
    }

    pub fn restart(&mut self) {
        self.stop().unwrap();
        self.launch(ConfigSources::default(), aryavarth_server::start).unwrap();
    }

    pub fn running_server(&self) -> Option<&RunningServer> {
        self.running.as_ref()
    }

    pub fn server(&self) -> &Arc<Server> {
        self.running_server().unwrap().server()
    }

    /// Shuts the server down gracefully if it is running, and returns any fatal error from its run
    /// or shutdown.
    pub fn stop(&mut self) -> Result<(), Error> {
        let Some(running) = self.running.take() else { return Ok(()) };
        running.server().shutdown();
        running.wait()
    }
}

impl Deref for InProcessServer {
    type Target = TestServer;

    fn deref(&self) -> &TestServer {
        &self.setup
    }
}

impl DerefMut for InProcessServer {
    fn deref_mut(&mut self) -> &mut TestServer {
        &mut self.setup
    }
}

impl Drop for InProcessServer {
    fn drop(&mut self) {
        let stopped = self.stop();
        assert!(stopped.is_ok() || std::thread::panicking(), "{stopped:?}");
    }
}
