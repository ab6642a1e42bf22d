//! Extracts values from a server's replies, and converts its error replies into `Failure`s.

use aryavarth_resp::{ErrorKind, ErrorReason, ErrorReply, Value};

use super::endpoint::Endpoint;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::formats::Operation;
use crate::json_encoding::format_key_for_message;
use crate::store::RejectedRecord;

/// Converts an error reply to a failure with the matching exit code and hint.
pub fn failure_from_reply(error: &ErrorReply, endpoint: &Endpoint) -> Failure {
    let exit = match error.kind() {
        ErrorKind::DiskFull | ErrorKind::OutOfMemory => Exit::DiskFull,
        ErrorKind::ReadOnly => Exit::Fenced,
        ErrorKind::WrongType => Exit::Input,
        ErrorKind::ChangesLost => Exit::ChangesLost,
        ErrorKind::Loading
        | ErrorKind::Busy
        | ErrorKind::MasterDown
        | ErrorKind::ClusterDown
        | ErrorKind::TryAgain
        | ErrorKind::Moved => Exit::Unreachable,
        // The server does not know the outcome: it lost leadership after it had sent the write to
        // other nodes.
        ErrorKind::OutcomeUnknown => Exit::OutcomeUnknown,
        _ => Exit::Refused,
    };
    let failure = Failure::new(exit, format!("{} refused: {error}", endpoint.address));
    match error.kind() {
        ErrorKind::NoAuth => failure.with_hint_if_exit_code(Exit::Refused, endpoint.login_hint()),
        ErrorKind::Moved => failure.with_hint_if_exit_code(Exit::Unreachable, "the leader has changed meanwhile: try again"),
        ErrorKind::WrongType => {
            failure.with_hint_if_exit_code(Exit::Input, "the value is not a string; `get --json` prints it")
        }
        _ if error.reason() == ErrorReason::RequestTooLarge => failure.with_hint_if_exit_code(
            Exit::Refused,
            "the request exceeds proto-max-bulk-len or max-arguments of the server: raise that setting",
        ),
        _ => failure,
    }
}

/// Describes a write that the server rejected with `error`. `number` is its position in the batch.
pub fn describe_rejected_write(
    number: usize,
    operation: &Operation,
    error: &ErrorReply,
    endpoint: &Endpoint,
) -> RejectedRecord {
    let failure =
        failure_from_reply(error, endpoint).with_prefix(&format_key_for_message(operation.key()));
    RejectedRecord { before: number as u64, is_unfit: is_about_record(error), failure }
}

/// Returns whether an error means that the server rolled back a transaction because one record
/// exceeded a limit. Errors that would affect every record, such as `MISCONF`, do not count.
pub fn is_record_limit_error(error: &ErrorReply) -> bool {
    error.abort_cause().is_some_and(|cause| cause.code().contains(char::is_lowercase))
}

/// Returns whether a write error was caused by the particular key or value, rather than by a
/// condition that affects other records too.
fn is_about_record(error: &ErrorReply) -> bool {
    let is_about_command =
        matches!(error.reason(), ErrorReason::UnknownCommand | ErrorReason::InvalidSyntax);
    error.kind() == ErrorKind::Generic && !is_about_command
}

/// Builds the error for a reply of an unexpected type.
pub fn unexpected_reply_error(command: &str, value: &Value, name: &str) -> Failure {
    let kind = match value {
        Value::Null => "nothing",
        Value::Integer(_) => "a number",
        Value::Bulk(_) | Value::Simple(_) => "a string",
        Value::Array(_) | Value::Set(_) | Value::Map(_) => "a collection",
        _ => "something else",
    };
    Failure::new(
        Exit::Unreachable,
        format!("{name} answered {command} with {kind}: is it a Redis server?"),
    )
}

/// Extracts the bytes of a string reply, or returns `None` for nil.
pub fn expect_bytes(command: &str, value: Value, name: &str) -> Result<Option<Vec<u8>>> {
    match value {
        Value::Null => Ok(None),
        Value::Bulk(bytes) => Ok(Some(bytes)),
        Value::Simple(text) | Value::Verbatim { text, .. } => Ok(Some(text.into_bytes())),
        other => Err(unexpected_reply_error(command, &other, name)),
    }
}

pub fn expect_integer(command: &str, value: &Value, server_name: &str) -> Result<i64> {
    match value {
        Value::Integer(number) => Ok(*number),
        other => Err(unexpected_reply_error(command, other, server_name)),
    }
}

pub fn expect_array(command: &str, value: Value, name: &str) -> Result<Vec<Value>> {
    match value {
        Value::Array(values) | Value::Set(values) => Ok(values),
        other => Err(unexpected_reply_error(command, &other, name)),
    }
}
