//! Tracks which numbered writes a server has applied, and in which order.
//!
//! Each write finishes by storing the list of write numbers in a key. The list therefore travels
//! with the data through files and replicas, and identifies exactly which state a server is
//! serving.

use std::fmt;

use aryavarth_resp::Value;

use crate::client::{Client, split_args};
use crate::failure::{Failure, Result};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct History(pub Vec<usize>);

/// The result of reading the write history from a server.
#[derive(Debug, PartialEq)]
pub enum ObservedState {
    Data(History),
    /// The read failed with this error code, such as `MASTERDOWN`.
    Error(String),
}

impl ObservedState {
    pub fn read(port: u16) -> Result<ObservedState> {
        Ok(match Client::connect(port)?.send_without_retry(&split_args("GET history"))? {
            Value::Error(error) if error.code() == "LOADING" => {
                return Err(Failure::Disturbed(error.to_string()));
            }
            Value::Error(error) => ObservedState::Error(error.code().to_owned()),
            reply => {
                let numbers = reply.text().unwrap_or_default().split(',');
                ObservedState::Data(History(numbers.flat_map(str::parse).collect()))
            }
        })
    }
}

impl History {
    /// Returns the commands that finish the write with the given `write_number` and record it in
    /// the history. They increment a counter and append to a list, which makes it detectable if the
    /// write is applied twice.
    pub fn marker_commands(&self, write_number: usize) -> [String; 6] {
        let numbers: Vec<String> =
            self.0.iter().chain([&write_number]).map(usize::to_string).collect();
        [
            "SELECT 0".into(),
            format!("SET key{write_number} value{write_number} EX 100000"),
            format!("HSET fields last {write_number} field{write_number} @bytes:100"),
            format!("RPUSH queue {write_number}"),
            "INCR total".into(),
            format!("SET history {}", numbers.join(",")),
        ]
    }

    /// Returns the writes made after `earlier`, or `None` if `earlier` is not a prefix of this
    /// history.
    pub fn writes_since(&self, earlier: &History) -> Option<&[usize]> {
        self.0.strip_prefix(&earlier.0[..])
    }
}

impl fmt::Display for History {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.is_empty() {
            true => formatter.write_str("no write"),
            false => write!(formatter, "the writes {:?}", self.0),
        }
    }
}
