//! Formats connection failures in the style of either `aryavarth` or `redis-cli`, depending on how
//! the program was invoked.

use std::io::{self, Write};

use aryavarth_client::{ConnectError, ConnectionError};

use super::endpoint::Endpoint;
use super::link::{CommandAccess, ServerConnection};
use crate::exit::Exit;
use crate::failure::Failure;

/// Selects whether connections and output follow the conventions of `aryavarth` or `redis-cli`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CliFlavor {
    /// The behavior of the `aryavarth` CLI, whose errors include hints and have distinct exit
    /// codes.
    Aryavarth,
    /// Emulates `redis-cli`: errors use the wording that scripts search for, the connection stays
    /// open after failed authentication, and replies have no timeout.
    RedisCli,
}

impl CliFlavor {
    /// Builds the error for a failed connection attempt.
    pub(super) fn connect_error(self, endpoint: &Endpoint, error: &ConnectError) -> Failure {
        match (self, error) {
            (CliFlavor::Aryavarth, ConnectError::Tcp(error)) => without_socket(endpoint, error),
            (CliFlavor::Aryavarth, ConnectError::Handshake(error)) => {
                without_handshake(endpoint, error)
            }
            (CliFlavor::RedisCli, ConnectError::Tcp(error) | ConnectError::Handshake(error)) => {
                let address = &endpoint.address;
                let reason = os_error_text(error);
                Failure::new(
                    Exit::Unreachable,
                    format!("Could not connect to Redis at {address}: {reason}"),
                )
            }
        }
    }

    /// Builds the error for a command whose connection broke before the reply arrived.
    pub(super) fn connection_lost_error(
        self,
        link: &ServerConnection,
        broken: &ConnectionError,
        effect: CommandAccess,
    ) -> Failure {
        if self == CliFlavor::Aryavarth {
            return without_reply(link, broken, effect);
        }
        let reason = match broken {
            ConnectionError::Closed => "Server closed the connection".to_owned(),
            ConnectionError::Timeout => os_error_text(&rustix::io::Errno::AGAIN.into()),
            ConnectionError::Invalid(error) => error.to_string(),
            ConnectionError::Io(error) => os_error_text(error),
        };
        Failure::new(Exit::Unreachable, format!("Error: {reason}"))
    }
}

/// Returns the message of an operating system error without its numeric code.
pub fn os_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    text.rsplit("failed to lookup address information: ").next().unwrap_or_default().to_owned()
}

/// Prints a line to standard error, ignoring write failures such as a closed pipe.
pub fn print_error_line(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

fn without_reply(
    link: &ServerConnection,
    broken: &ConnectionError,
    effect: CommandAccess,
) -> Failure {
    let name = link.name();
    let endpoint = link.endpoint();
    let message = match broken {
        ConnectionError::Closed => format!("{name} closed the connection"),
        ConnectionError::Timeout => format!("no answer from {name} within {:?}", endpoint.timeout),
        ConnectionError::Invalid(detail) => {
            format!("{name} sent an invalid reply: {detail}")
        }
        ConnectionError::Io(error) => format!("the connection to {name} broke: {error}"),
    };
    // A TLS server answers a plaintext request with an alert or by closing the connection, so
    // either symptom suggests that TLS is needed.
    let may_need_tls = endpoint.tls.is_none()
        && match broken {
            ConnectionError::Invalid(_) => true,
            ConnectionError::Closed => !link.has_received_reply(),
            ConnectionError::Timeout | ConnectionError::Io(_) => false,
        };
    match effect {
        CommandAccess::Reads if may_need_tls => Failure::new(Exit::Unreachable, message)
            .with_hint_if_exit_code(Exit::Unreachable, endpoint.enable_tls_hint()),
        CommandAccess::Reads => Failure::new(Exit::Unreachable, message),
        CommandAccess::Writes => Failure::new(
            Exit::OutcomeUnknown,
            format!("{message}; the write may or may not be applied"),
        ),
    }
}

fn without_socket(endpoint: &Endpoint, error: &io::Error) -> Failure {
    let address = &endpoint.address;
    let timeout = endpoint.timeout;
    let message = match error.kind() {
        io::ErrorKind::ConnectionRefused => format!("no server at {address}: connection refused"),
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
            format!("no server at {address}: no answer within {timeout:?}")
        }
        _ => format!("cannot reach {address}: {error}"),
    };
    Failure::new(Exit::Unreachable, message)
}

/// Builds the error for a failed TLS handshake, with a hint about the likely cause.
fn without_handshake(endpoint: &Endpoint, error: &io::Error) -> Failure {
    let detail = match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => {
            format!("no answer within {:?}", endpoint.timeout)
        }
        _ => error.to_string(),
    };
    let cause = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
    let advice = match cause {
        None | Some(rustls::Error::InvalidMessage(_)) => endpoint.hint_to_disable_tls(),
        // Match on the message text, because `rustls` has no error variant for this case.
        Some(rustls::Error::InvalidCertificate(_)) if detail.contains("CaUsedAsEndEntity") => {
            "the server's certificate is that of an authority, as `openssl req -x509` makes it by \
             default: make it with `-addext basicConstraints=critical,CA:FALSE`"
        }
        Some(_) => "name the authority that signed the server's certificate with --cacert",
    };
    let message = format!("TLS handshake with {} failed: {detail}", endpoint.address);
    Failure::new(Exit::Unreachable, message).with_hint_if_exit_code(Exit::Unreachable, advice)
}
