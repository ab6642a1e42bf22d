//! The options of `XADD` and `XTRIM` that trim a stream.

use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_keyspace::handles::stream::MissingStreamPolicy;
use aryavarth_resp::Args;
use aryavarth_types::stream::{
    BlockSizeLimits, DeletionPolicy, RequestedId, StreamId, TrimOptions, TrimPrecision,
    TrimThreshold,
};

use super::deletion::parse_policy;
use super::producers::IdempotencyOption;

const TWO_THRESHOLDS: CommandError = CommandError::text(
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
);
const NEGATIVE_LENGTH: CommandError = CommandError::text("ERR The MAXLEN argument must be >= 0.");
const NEGATIVE_LIMIT: CommandError = CommandError::text("ERR The LIMIT argument must be >= 0.");
const LIMIT_WITHOUT_THRESHOLD: CommandError = CommandError::text(
    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
);
const LIMIT_OF_EXACT: CommandError =
    CommandError::text("ERR syntax error, LIMIT cannot be used without the special ~ option");
const NO_THRESHOLD: CommandError =
    CommandError::text("ERR syntax error, XTRIM must be called with a trimming strategy");
const TWO_PRODUCERS: CommandError =
    CommandError::text("ERR syntax error, IDMP/IDMPAUTO specified multiple times");

/// The command whose trim options are being parsed: `XADD` or `XTRIM`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrimCommand {
    Add,
    Trim,
}

/// The options of `XADD` or `XTRIM`, which follow the key and precede any field-value pairs.
#[derive(Debug)]
pub(super) struct AddOrTrimOptions<'a> {
    pub trim: Option<TrimOptions>,
    pub policy: DeletionPolicy,
    pub missing: MissingStreamPolicy,
    pub producer: Option<IdempotencyOption<'a>>,
    /// The ID requested for the new entry. Only `XADD` uses it.
    pub id: RequestedId,
    /// Index of the argument at which the field-value pairs start.
    pub fields: usize,
}

impl<'a> AddOrTrimOptions<'a> {
    pub fn parse(
        args: Args<'a>,
        trimmer: TrimCommand,
        blocks: BlockSizeLimits,
    ) -> Result<AddOrTrimOptions<'a>, CommandError> {
        let mut threshold = None;
        let mut limit = None;
        let mut is_exact = true;
        let mut policy = None;
        let mut missing = MissingStreamPolicy::Create;
        let mut id = None;
        let mut producer = None;
        let mut at = 2;
        while at < args.len() && id.is_none() {
            let following = args.len() - at - 1;
            let parse: Option<ParseThreshold> = if following == 0 {
                None
            } else if args.matches_keyword(at, "MAXLEN") {
                Some(parse_length)
            } else if args.matches_keyword(at, "MINID") {
                Some(parse_id)
            } else {
                None
            };
            if let Some(parse) = parse {
                if threshold.is_some() {
                    return Err(TWO_THRESHOLDS);
                }
                let operator = args.get(at + 1).filter(|_| following > 1);
                is_exact = operator != Some(b"~".as_slice());
                let skipped = usize::from(matches!(operator, Some(b"~" | b"=")));
                at += 1 + skipped;
                threshold = Some(parse(&args[at])?);
            } else if following > 0 && args.matches_keyword(at, "LIMIT") {
                at += 1;
                let entries =
                    usize::try_from(parse_integer(&args[at])?).map_err(|_| NEGATIVE_LIMIT)?;
                limit = Some(entries);
            } else if policy.is_none()
                && let Some(named) = parse_policy(&args[at])
            {
                policy = Some(named);
            } else if trimmer == TrimCommand::Trim {
                return Err(CommandError::Syntax);
            } else if args.matches_keyword(at, "NOMKSTREAM") {
                missing = MissingStreamPolicy::Leave;
            } else if let Some(named) = IdempotencyOption::parse(args.starting_at(at)) {
                if producer.replace(named).is_some() {
                    return Err(TWO_PRODUCERS);
                }
                at += named.validate_and_count_args()?;
            } else {
                id = Some(RequestedId::parse(&args[at]).map_err(CommandError::from_reason)?);
            }
            at += 1;
        }
        let trim = match threshold {
            None if limit.is_some_and(|limit| limit > 0) => return Err(LIMIT_WITHOUT_THRESHOLD),
            None if trimmer == TrimCommand::Trim => return Err(NO_THRESHOLD),
            _ if is_exact && limit.is_some() => return Err(LIMIT_OF_EXACT),
            None => None,
            Some(threshold) if is_exact => {
                Some(TrimOptions { threshold, precision: TrimPrecision::Exact })
            }
            Some(threshold) => {
                // `LIMIT 0` removes the limit on the number of trimmed entries.
                let limit = Some(limit.unwrap_or(blocks.trim_limit())).filter(|limit| *limit > 0);
                Some(TrimOptions { threshold, precision: TrimPrecision::Blocks { limit } })
            }
        };
        // If the ID is missing, the fields are missing too, and `XADD` rejects the request for that
        // reason.
        let id = id.unwrap_or(RequestedId::Automatic);
        Ok(AddOrTrimOptions {
            trim,
            policy: policy.unwrap_or_default(),
            missing,
            producer,
            id,
            fields: at,
        })
    }
}

type ParseThreshold = fn(&[u8]) -> Result<TrimThreshold, CommandError>;

fn parse_length(text: &[u8]) -> Result<TrimThreshold, CommandError> {
    usize::try_from(parse_integer(text)?).map(TrimThreshold::Length).map_err(|_| NEGATIVE_LENGTH)
}

fn parse_id(text: &[u8]) -> Result<TrimThreshold, CommandError> {
    StreamId::parse(text, 0).map(TrimThreshold::Id).map_err(CommandError::from_reason)
}
