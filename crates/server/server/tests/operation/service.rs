//! An in-process server for a single test, and helpers for talking to it over TCP.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth_server::{Error, Server, start};
use aryavarth_settings::{ConfigSources, RedisArguments, SetError};
pub use aryavarth_testkit::TIMEOUT;
use aryavarth_testkit::{TestServer, free_port};

use crate::embedded::InProcessServer;

/// A running in-process server, which shuts down when it is dropped.
pub struct Service {
    embedded: InProcessServer,
    pub port: u16,
    pub tls_port: u16,
}

impl Service {
    /// Starts a server with these settings.
    pub fn start(settings: &[(&str, &str)]) -> Service {
        Service::try_start(settings).unwrap()
    }

    /// Starts a server with the given settings, returning the error if startup fails.
    pub fn try_start(settings: &[(&str, &str)]) -> Result<Service, Error> {
        Service::open(None, settings)
    }

    /// Starts a server that reads its settings from `file`.
    pub fn start_with_config_file(file: &Path) -> Service {
        Service::open(Some(file.to_owned()), &[]).unwrap()
    }

    /// Starts a server whose data is kept in `directory`, which outlives the server.
    pub fn start_in(directory: &Path) -> Result<Service, Error> {
        Service::open_in(directory, ConfigSources::default(), &[])
    }

    /// Starts a server in `directory` with `redis-server` options, each given as a name followed by
    /// its values.
    pub fn start_with_redis_options(directory: &Path, options: &[&[&str]]) -> Service {
        let options = options.iter().map(|words| words.iter().map(ToString::to_string).collect());
        let redis = RedisArguments { options: options.collect(), ..RedisArguments::default() };
        let sources = ConfigSources { redis: Some(redis), ..ConfigSources::default() };
        Service::open_in(directory, sources, &[]).unwrap()
    }

    fn open(file: Option<PathBuf>, settings: &[(&str, &str)]) -> Result<Service, Error> {
        let setup = TestServer::new();
        std::fs::create_dir(setup.store_path()).unwrap();
        Service::launch(setup, ConfigSources { file, ..ConfigSources::default() }, settings)
    }

    pub fn open_in(
        directory: &Path,
        sources: ConfigSources,
        settings: &[(&str, &str)],
    ) -> Result<Service, Error> {
        Service::launch(TestServer::new().set("dir", directory.display()), sources, settings)
    }

    fn launch(
        setup: TestServer,
        sources: ConfigSources,
        settings: &[(&str, &str)],
    ) -> Result<Service, Error> {
        let with_tls = settings.iter().any(|(name, _)| *name == "tls-cert-file");
        let tls_port = if with_tls { free_port("127.0.0.1") } else { 0 };
        let setup = setup.unset("unixsocket").with_free_tcp_port().set("tls-port", tls_port);
        let setup = setup.set("bind", "127.0.0.1").set("admin-address", "127.0.0.1:0");
        let port = setup.port();
        let mut embedded = InProcessServer::new(setup.set_all(settings));
        embedded.launch(sources, start)?;
        Ok(Service { embedded, port, tls_port })
    }

    pub fn server(&self) -> &Arc<Server> {
        self.embedded.server()
    }

    pub fn admin_address(&self) -> SocketAddr {
        self.embedded.running_server().unwrap().admin_address().unwrap()
    }

    /// Returns the disk space used by the server's files, in bytes.
    pub fn disk_usage(&self) -> u64 {
        let mut folders = vec![self.embedded.store_path()];
        let mut bytes = 0;
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).unwrap() {
                // Ignore errors, because the server may delete files concurrently.
                let Ok(entry) = entry else { continue };
                match entry.metadata() {
                    Ok(metadata) if metadata.is_dir() => folders.push(entry.path()),
                    Ok(metadata) => bytes += metadata.blocks() * 512,
                    Err(_) => {}
                }
            }
        }
        bytes
    }

    /// Changes a setting of the running server, as `CONFIG SET` does.
    pub fn set(&self, name: &str, value: &str) -> Result<(), SetError> {
        let server = self.server();
        let pairs = [(name.as_bytes(), value.as_bytes())];
        server.config.set(&pairs, |changes| server.reconfigure(changes)).map(drop)
    }

    /// Opens a plaintext TCP connection to the server.
    pub fn connect(&self) -> TcpStream {
        connect(self.port)
    }

    /// Stops the server, and returns any fatal error from its run or shutdown.
    pub fn stop(mut self) -> Result<(), Error> {
        self.embedded.stop()
    }
}

/// Connects to a port on localhost, with read and write timeouts.
pub fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Sends `request` and asserts that the next bytes received equal `reply`.
pub fn assert_reply(stream: &mut (impl Read + Write), request: &str, reply: &str) {
    stream.write_all(request.as_bytes()).unwrap();
    let mut bytes = vec![0; reply.len()];
    stream.read_exact(&mut bytes).unwrap();
    assert_eq!(String::from_utf8_lossy(&bytes), reply);
}

/// Returns whether the peer closes the connection within [`TIMEOUT`], discarding any data that it
/// sends first.
pub fn is_closed(stream: &mut impl Read) -> bool {
    let mut bytes = [0; 4096];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() != std::io::ErrorKind::WouldBlock,
        }
    }
}

/// Writes `text` to the file at `path`.
pub fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
}
