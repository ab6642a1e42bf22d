//! A cluster client that reports whether each request was executed, was not executed, or has an
//! unknown outcome.

use std::io;
use std::time::{Duration, Instant};

use crate::connection::Connection;
use crate::reply::Reply;
use crate::wait::TIMEOUT;
use crate::watch::assert_no_process_failed;

/// How long a client with short timeouts keeps searching for a responsive node.
const SEARCH: Duration = Duration::from_secs(15);

/// Determines which nodes a client sends its requests to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeSelection {
    /// The client follows redirects, and tries other nodes until one answers.
    Follows,
    /// The client asks only one node, so a test sees that node's answers even if they are stale.
    Stays,
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub enum Outcome {
    Answered(Reply),
    /// The request was certainly not executed.
    NotDone,
    /// The request may have been executed.
    Unknown,
}

/// A cluster client that retries on other nodes until one of them replies.
pub struct Client {
    habit: NodeSelection,
    open: fn(&str) -> io::Result<Connection>,
    search: Duration,
    addresses: Vec<String>,
    next: usize,
    connection: Option<(String, Connection)>,
}

impl Client {
    /// Creates a client with long timeouts, which waits for slow nodes.
    pub fn new(addresses: Vec<String>) -> Client {
        Client {
            habit: NodeSelection::Follows,
            open: Connection::open,
            search: TIMEOUT,
            addresses,
            next: 0,
            connection: None,
        }
    }

    /// Creates a client that gives up on a silent node after a few seconds, because the node may be
    /// frozen or partitioned.
    pub fn with_short_timeouts(addresses: Vec<String>) -> Client {
        Client {
            open: Connection::open_with_short_timeout,
            search: SEARCH,
            ..Client::new(addresses)
        }
    }

    /// Creates a client with short timeouts that only ever talks to the node at `address`.
    pub fn pinned_to(address: String) -> Client {
        Client { habit: NodeSelection::Stays, ..Client::with_short_timeouts(vec![address]) }
    }

    fn connect(&mut self, address: &str) -> io::Result<&mut Connection> {
        if self.connection.as_ref().is_none_or(|(known, _)| known != address) {
            self.connection = Some((address.to_owned(), (self.open)(address)?));
        }
        Ok(&mut self.connection.as_mut().unwrap().1)
    }

    /// Sends a request, retrying only as long as it is certain that the request has not been
    /// executed.
    pub fn send_request(&mut self, words: &[&str]) -> Outcome {
        let since = Instant::now();
        let mut address = match &self.connection {
            Some((address, _)) => address.clone(),
            None => self.another(),
        };
        while since.elapsed() < self.search {
            match self.connect(&address).map(|connection| connection.query(words)) {
                // Connecting failed, so the request was not sent and is safe to retry.
                Err(_) => {
                    self.connection = None;
                    address = self.another();
                }
                Ok(Ok(Reply::Error(error))) => match error.split(' ').next().unwrap() {
                    "MOVED" if self.habit == NodeSelection::Follows => {
                        address = error.rsplit(' ').next().unwrap().to_owned();
                        continue;
                    }
                    "MASTERDOWN" => (self.connection, address) = (None, self.another()),
                    "MOVED" | "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "MISCONF" | "IOERR" => {
                        address = self.another();
                    }
                    "READONLY" => return Outcome::NotDone,
                    "UNKNOWN" => return Outcome::Unknown,
                    _ => panic!("{words:?}: {error}"),
                },
                Ok(Ok(reply)) => return Outcome::Answered(reply),
                Ok(Err(_)) => {
                    self.connection = None;
                    return Outcome::Unknown;
                }
            }
            assert_no_process_failed();
            std::thread::sleep(Duration::from_millis(20));
            if self.habit == NodeSelection::Stays {
                break;
            }
        }
        Outcome::NotDone
    }

    fn another(&mut self) -> String {
        self.next += 1;
        self.addresses[self.next % self.addresses.len()].clone()
    }
}
