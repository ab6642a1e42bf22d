//! Helpers that open JSON documents and limit the work that a command does on them.

use aryavarth_jsonpath::{BudgetRequest, JsonError, Path, Value, WorkBudget};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::document::Document;
use aryavarth_resp::Args;
use aryavarth_types::integer::parse_i64;

pub(super) const NO_KEY: CommandError =
    CommandError::text("ERR could not perform this operation on a key that doesn't exist");
const OTHER_TYPE: CommandError = CommandError::text("Existing key has wrong Redis type");

/// A wrapper that lets `?` propagate both command errors and JSON errors.
pub(super) struct JsonCommandError(CommandError);

impl From<CommandError> for JsonCommandError {
    fn from(error: CommandError) -> JsonCommandError {
        JsonCommandError(error)
    }
}

impl From<JsonError> for JsonCommandError {
    /// Converts a JSON error, using the same error codes as Redis.
    fn from(error: JsonError) -> JsonCommandError {
        JsonCommandError(match error {
            JsonError::Document(text) => CommandError::new(text),
            JsonError::NotStatic => CommandError::new(format!("Err {error}")),
            JsonError::LongPath
            | JsonError::LargePattern
            | JsonError::ManyMatches
            | JsonError::ManySteps
            | JsonError::LongText => CommandError::from_reason(error).into_limit_error(),
            error => CommandError::from_reason(error),
        })
    }
}

/// The number of JSON processing steps that remain in a command's budget.
pub(super) struct StepBudget(usize);

impl StepBudget {
    pub fn new() -> StepBudget {
        StepBudget(usize::MAX)
    }

    /// Runs `work` under a budget that enforces the command's memory limit and moves slow commands
    /// to another thread.
    pub fn with_budget<R>(
        &mut self,
        cx: &mut Context<'_, '_>,
        work: impl FnOnce(&mut WorkBudget<'_>) -> Result<R, JsonCommandError>,
    ) -> Result<R, CommandError> {
        let mut refusal = None;
        let mut grant = |need| {
            let granted = match need {
                BudgetRequest::Time => cx.work_budget().declare_slow_operation(),
                BudgetRequest::Memory(bytes) => cx.reserve_memory(bytes),
            };
            granted.map_err(|error| refusal = Some(error)).is_ok()
        };
        let mut budget = WorkBudget::new(&mut grant).with_remaining_steps(self.0);
        let outcome = work(&mut budget);
        self.0 = budget.remaining_steps();
        outcome.map_err(|JsonCommandError(error)| refusal.unwrap_or(error))
    }

    pub fn parse_path(
        &mut self,
        cx: &mut Context<'_, '_>,
        argument: Option<&[u8]>,
    ) -> Result<Path, CommandError> {
        self.with_budget(cx, |budget| Ok(parse_path(argument, budget)?))
    }

    pub fn parse(&mut self, cx: &mut Context<'_, '_>, text: &[u8]) -> Result<Value, CommandError> {
        self.with_budget(cx, |budget| Ok(aryavarth_jsonpath::parse_with_budget(text, budget)?))
    }
}

pub(super) fn open_document<'k>(
    cx: &mut Context<'_, '_>,
    key: &'k [u8],
) -> Result<Document<'k>, CommandError> {
    Document::open(cx, key).map_err(|error| match error {
        CommandError::WrongType => OTHER_TYPE,
        error => error,
    })
}

/// Parses a path argument, which defaults to the legacy root path `.`.
pub(super) fn parse_path(
    argument: Option<&[u8]>,
    budget: &mut WorkBudget<'_>,
) -> Result<Path, JsonError> {
    Path::parse_with_budget(argument.unwrap_or(b"."), budget)
}

/// Parses a JSON argument for the commands in which Redis prefixes syntax errors with `ERR`.
pub(super) fn parse_operand(
    text: &[u8],
    budget: &mut WorkBudget<'_>,
) -> Result<Value, JsonCommandError> {
    aryavarth_jsonpath::parse_with_budget(text, budget).map_err(|error| match error {
        JsonError::Document(text) => CommandError::from_reason(text).into(),
        error => error.into(),
    })
}

pub(super) fn parse_integer_argument(word: &[u8]) -> Result<i64, CommandError> {
    parse_i64(word).ok_or(CommandError::text("Couldn't parse as integer"))
}

/// Rejects a request that has too many arguments. `most` is the maximum number, including the
/// command name.
pub(super) fn check_max_arguments(
    cx: &Context<'_, '_>,
    args: Args<'_>,
    most: usize,
) -> CommandResult {
    if args.len() > most { Err(CommandError::WrongArguments(cx.spec.full_name)) } else { Ok(()) }
}

pub(super) fn missing_path_error(path: impl ToString) -> CommandError {
    CommandError::from_reason(format!(
        "Path '{}' does not exist",
        truncate_for_error(path.to_string().as_bytes())
    ))
}

/// Builds the error for a path that either does not exist or fails for `reason`, such as
/// `not an array`.
pub(super) fn missing_or_invalid_path_error(path: impl ToString, reason: &str) -> CommandError {
    CommandError::new(format!("{} or {reason}", missing_path_error(path)))
}

pub(super) fn wrong_type_error(expected: &str, found: &str) -> CommandError {
    CommandError::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}
