//! `--pipe`: sends standard input to the server verbatim and counts the replies.
//!
//! Replies are read while input is still being sent, so that neither side blocks on the other.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use aryavarth_client::ConnectionError;
use aryavarth_resp::{Value, cmd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::failure;
use super::options::Options;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;
use crate::remote::{CommandAccess, ServerConnection};

/// Maximum number of bytes read from standard input at a time.
const CHUNK: usize = 64 << 10;
/// How often to check whether the server has stopped replying.
const TICK: Duration = Duration::from_millis(100);

/// The event that ended a wait for I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ready {
    /// More input was read.
    Input,
    /// The connection is ready for reading or writing.
    Connection,
    Nothing,
}

/// Whether the socket accepted all pending data or only part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    All,
    Part,
}

struct Transfer {
    link: ServerConnection,
    /// Input bytes that have not yet been written to the socket.
    unsent: Vec<u8>,
    sent: Sent,
    has_read_all: bool,
    errors: u64,
    replies: u64,
}

/// Sends all of standard input and waits for the replies. Fails if any reply was an error.
pub fn run(options: &Options, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    let prepared = link.connection().get_ref().set_nonblocking();
    prepared.map_err(|error| link.connection_lost_error(&error.into(), CommandAccess::Reads))?;
    let mut transfer = Transfer {
        link,
        unsent: Vec::new(),
        sent: Sent::All,
        has_read_all: false,
        errors: 0,
        replies: 0,
    };
    // A random marker is echoed after the last command, so that the final reply can be recognized.
    let mark = format!("{:032x}", fastrand::u128(..)).into_bytes();
    let mut is_announced = false;
    let mut silence = Duration::ZERO;
    loop {
        transfer.send()?;
        if transfer.is_sent() && !is_announced {
            is_announced = true;
            output.write_line("All data transferred. Waiting for the last reply...")?;
            output.flush()?;
        }
        match transfer.wait(&mark)? {
            Ready::Connection if transfer.receive(&mark)? => break,
            Ready::Nothing if is_announced => silence += TICK,
            _ => silence = Duration::ZERO,
        }
        if !options.pipe_timeout.is_zero() && silence >= options.pipe_timeout {
            let seconds = options.pipe_timeout.as_secs();
            return Err(failure(format!("No replies for {seconds} seconds: exiting.")));
        }
    }
    let Transfer { errors, replies, .. } = transfer;
    output.write_line("Last reply received from server.")?;
    output.write_line(&format!("errors: {errors}, replies: {replies}"))?;
    if errors > 0 { Err(Failure::Shown { exit: Exit::NotFound }) } else { Ok(()) }
}

impl Transfer {
    /// Counts the replies that have arrived. Returns whether `mark` is among them.
    fn receive(&mut self, mark: &[u8]) -> Result<bool> {
        loop {
            match self.link.receive() {
                Ok(Value::Bulk(bytes)) if bytes == mark => return Ok(true),
                Ok(Value::Error(error)) => {
                    self.errors += 1;
                    super::print_error_line(&error.to_string());
                }
                Ok(_) => {}
                Err(ConnectionError::Timeout) => return Ok(false),
                Err(broken) => {
                    return Err(self.link.connection_lost_error(&broken, CommandAccess::Writes));
                }
            }
            self.replies += 1;
        }
    }

    /// Writes as much pending data as possible without blocking.
    fn send(&mut self) -> Result<()> {
        let stream = self.link.connection().get_mut();
        let sent = loop {
            if self.unsent.is_empty() {
                // Flush, because the TLS layer may still hold encrypted data that has not been
                // sent.
                break stream.flush();
            }
            match stream.write(&self.unsent) {
                Ok(taken) => drop(self.unsent.drain(..taken)),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };
        self.sent = match sent {
            Ok(()) => Sent::All,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Sent::Part,
            Err(error) => {
                return Err(self.link.connection_lost_error(&error.into(), CommandAccess::Writes));
            }
        };
        Ok(())
    }

    fn is_sent(&self) -> bool {
        self.has_read_all && self.unsent.is_empty() && self.sent == Sent::All
    }

    /// Waits for the socket or standard input to become ready. More input is read only after all
    /// earlier input has been sent.
    fn wait(&mut self, mark: &[u8]) -> Result<Ready> {
        let failed = |error: Errno| failure(format!("Error: {}", io::Error::from(error)));
        let input = io::stdin();
        let wants_input = self.sent == Sent::All && !self.has_read_all;
        let mut flags = PollFlags::IN;
        flags.set(PollFlags::OUT, self.sent == Sent::Part);
        let socket = self.link.connection().get_ref().as_fd();
        let mut events = vec![PollFd::from_borrowed_fd(socket, flags)];
        if wants_input {
            events.push(PollFd::new(&input, PollFlags::IN));
        }
        let timeout = Timespec { tv_sec: 0, tv_nsec: TICK.subsec_nanos().into() };
        match poll(&mut events, Some(&timeout)) {
            Err(Errno::INTR) => return Ok(Ready::Connection),
            found if found.map_err(failed)? == 0 => return Ok(Ready::Nothing),
            _ => {}
        }
        if !wants_input || events[1].revents().is_empty() {
            return Ok(Ready::Connection);
        }
        self.unsent.resize(CHUNK, 0);
        let read = rustix::io::read(&input, &mut self.unsent[..]);
        self.unsent.truncate(*read.as_ref().unwrap_or(&0));
        if read.map_err(failed)? == 0 {
            self.has_read_all = true;
            // Terminate the last input line in case it lacks a newline. Otherwise it would absorb
            // the `ECHO` of the end marker.
            self.unsent.extend_from_slice(b"\r\n");
            cmd("ECHO").arg(mark).encode_into(&mut self.unsent);
        }
        Ok(Ready::Input)
    }
}
