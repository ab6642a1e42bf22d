//! Helpers that open JSON documents and limit the work that a command does on them.

use aryavarth_jsonpath::{Budget, JsonError, Need, Path, Value};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, clipped};
use aryavarth_keyspace::handles::document::Document;
use aryavarth_resp::Args;
use aryavarth_types::integer::parse_i64;

pub(super) const NO_KEY: CommandError =
    CommandError::text("ERR could not perform this operation on a key that doesn't exist");
const OTHER_TYPE: CommandError = CommandError::text("Existing key has wrong Redis type");

/// A wrapper that lets `?` propagate both command errors and JSON errors.
pub(super) struct Failure(CommandError);

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Failure {
        Failure(error)
    }
}

impl From<JsonError> for Failure {
    /// Converts a JSON error, using the same error codes as Redis.
    fn from(error: JsonError) -> Failure {
        Failure(match error {
            JsonError::Document(text) => CommandError::new(text),
            JsonError::NotStatic => CommandError::new(format!("Err {error}")),
            JsonError::LongPath
            | JsonError::LargePattern
            | JsonError::ManyMatches
            | JsonError::ManySteps
            | JsonError::LongText => CommandError::because(error).into_limit(),
            error => CommandError::because(error),
        })
    }
}

/// The number of JSON processing steps that remain in a command's budget.
pub(super) struct Steps(usize);

impl Steps {
    pub fn new() -> Steps {
        Steps(usize::MAX)
    }

    /// Runs `work` with a budget that checks the memory of the command, and moves long work to another thread.
    pub fn count<R>(
        &mut self,
        cx: &mut Context<'_, '_>,
        work: impl FnOnce(&mut Budget<'_>) -> Result<R, Failure>,
    ) -> Result<R, CommandError> {
        let mut refusal = None;
        let mut grant = |need| {
            let granted = match need {
                Need::Time => cx.work().expect_much(),
                Need::Memory(bytes) => cx.reserve(bytes),
            };
            granted.map_err(|error| refusal = Some(error)).is_ok()
        };
        let mut budget = Budget::new(&mut grant).with_steps_left(self.0);
        let outcome = work(&mut budget);
        self.0 = budget.steps_left();
        outcome.map_err(|Failure(error)| refusal.unwrap_or(error))
    }

    pub fn path(
        &mut self,
        cx: &mut Context<'_, '_>,
        argument: Option<&[u8]>,
    ) -> Result<Path, CommandError> {
        self.count(cx, |budget| Ok(path(argument, budget)?))
    }

    pub fn parse(&mut self, cx: &mut Context<'_, '_>, text: &[u8]) -> Result<Value, CommandError> {
        self.count(cx, |budget| Ok(aryavarth_jsonpath::parse_within(text, budget)?))
    }
}

pub(super) fn open<'k>(
    cx: &mut Context<'_, '_>,
    key: &'k [u8],
) -> Result<Document<'k>, CommandError> {
    Document::open(cx, key).map_err(|error| match error {
        CommandError::WrongType => OTHER_TYPE,
        error => error,
    })
}

/// Parses a path argument, which defaults to the legacy root path `.`.
pub(super) fn path(argument: Option<&[u8]>, budget: &mut Budget<'_>) -> Result<Path, JsonError> {
    Path::parse_within(argument.unwrap_or(b"."), budget)
}

/// Parses a JSON argument for the commands in which Redis prefixes syntax errors with `ERR`.
pub(super) fn operand(text: &[u8], budget: &mut Budget<'_>) -> Result<Value, Failure> {
    aryavarth_jsonpath::parse_within(text, budget).map_err(|error| match error {
        JsonError::Document(text) => CommandError::because(text).into(),
        error => error.into(),
    })
}

pub(super) fn integer(word: &[u8]) -> Result<i64, CommandError> {
    parse_i64(word).ok_or(CommandError::text("Couldn't parse as integer"))
}

/// Rejects a request with more than `most` arguments, including the command name.
pub(super) fn at_most(cx: &Context<'_, '_>, args: Args<'_>, most: usize) -> CommandResult {
    if args.len() > most { Err(CommandError::WrongArguments(cx.spec.full_name)) } else { Ok(()) }
}

pub(super) fn missing(path: impl ToString) -> CommandError {
    CommandError::because(format!("Path '{}' does not exist", clipped(path.to_string().as_bytes())))
}

/// Builds the error for a path that either does not exist or fails for the reason `other`, such as
/// `not an array`.
pub(super) fn missing_or(path: impl ToString, other: &str) -> CommandError {
    CommandError::new(format!("{} or {other}", missing(path)))
}

pub(super) fn unexpected(expected: &str, found: &str) -> CommandError {
    CommandError::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}
