//! Argument parsing and reply formatting shared by `XREAD` and `XREADGROUP`.

use std::time::Duration;

use aryavarth_keyspace::error::{CommandError, parse_integer};
use aryavarth_keyspace::handles::stream::DeliveryMode;
use aryavarth_keyspace::handles::waiting::BlockTimeout;
use aryavarth_resp::{Args, Arguments, OwnedRequest, Protocol, Reply, ReplyItemBuffer};
use aryavarth_types::integer;

const GROUP_OPTION: CommandError = CommandError::text(
    "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
);
const NOACK_OPTION: CommandError = CommandError::text(
    "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
);
const CLAIM_OPTION: CommandError = CommandError::text(
    "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
);
const INVALID_IDLE: CommandError =
    CommandError::text("ERR min-idle-time is not an integer or out of range");
const NEGATIVE_IDLE: CommandError =
    CommandError::text("ERR min-idle-time must be a positive integer");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadCommand {
    /// `XREAD`, where a client reads without a consumer group.
    Client,
    /// `XREADGROUP`, where a consumer reads on behalf of a group.
    Group,
}

pub(super) struct StreamReadRequest<'a> {
    /// The names of the group and of the consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    pub delivery: DeliveryMode,
    /// Maximum number of entries to return per stream.
    pub count: usize,
    pub timeout: Option<BlockTimeout>,
    /// Index of the argument that holds the `BLOCK` timeout.
    timeout_place: usize,
    /// The `CLAIM` option: the consumer also receives entries that have been pending for at least
    /// this many milliseconds.
    pub min_idle: Option<i64>,
    pub keys: Vec<&'a [u8]>,
    /// The trailing ID arguments, one for each key.
    pub ids: Vec<&'a [u8]>,
}

/// Returns how many arguments an option occupies, including its keyword, or `None` if `option` is
/// not a known keyword.
fn option_length(option: &[u8]) -> Option<usize> {
    const OPTIONS: [(&str, usize); 5] =
        [("BLOCK", 2), ("CLAIM", 2), ("COUNT", 2), ("GROUP", 3), ("NOACK", 1)];
    let mut options = OPTIONS.iter();
    let found = options.find(|(name, _)| option.eq_ignore_ascii_case(name.as_bytes()));
    found.map(|(_, length)| *length)
}

/// Returns the index of the first key, which follows the `STREAMS` keyword. Options are skipped one
/// by one because an option's value could also be `STREAMS`.
pub(super) fn first_key_index(args: &dyn Arguments) -> Option<usize> {
    let mut at = 1;
    while at + 1 < args.count() {
        match option_length(args.argument(at)) {
            Some(length) => at += length,
            None => return args.argument(at).eq_ignore_ascii_case(b"STREAMS").then_some(at + 1),
        }
    }
    None
}

impl<'a> StreamReadRequest<'a> {
    pub fn parse(
        args: Args<'a>,
        reader: ReadCommand,
    ) -> Result<StreamReadRequest<'a>, CommandError> {
        let mut request = StreamReadRequest {
            group: None,
            delivery: DeliveryMode::UntilAcknowledged,
            count: usize::MAX,
            timeout: None,
            timeout_place: 0,
            min_idle: None,
            keys: Vec::new(),
            ids: Vec::new(),
        };
        let mut at = 1;
        let first_key = first_key_index(&args);
        while let Some(option) = args.get(at) {
            let rest = args.starting_at(at + 1);
            if first_key == Some(at + 1) {
                if rest.len() % 2 == 1 {
                    return Err(unbalanced(reader));
                }
                request.keys = rest.iter().take(rest.len() / 2).collect();
                request.ids = rest.iter().skip(rest.len() / 2).collect();
                return Ok(request);
            }
            let length = option_length(option).ok_or(CommandError::Syntax)?;
            match (option.to_ascii_uppercase().as_slice(), rest.get(0), rest.get(1)) {
                (b"BLOCK", Some(timeout), _) => {
                    request.timeout = Some(BlockTimeout::parse_millis(timeout)?);
                    request.timeout_place = at + 1;
                }
                (b"CLAIM", Some(_), _) if reader == ReadCommand::Client => {
                    return Err(CLAIM_OPTION);
                }
                (b"CLAIM", Some(min_idle), _) => {
                    let min_idle = integer::parse_i64(min_idle).ok_or(INVALID_IDLE)?;
                    if min_idle < 0 {
                        return Err(NEGATIVE_IDLE);
                    }
                    request.min_idle = Some(min_idle);
                }
                (b"COUNT", Some(count), _) => {
                    // A count of zero or less means no limit.
                    let count = usize::try_from(parse_integer(count)?).unwrap_or(0);
                    request.count = if count == 0 { usize::MAX } else { count };
                }
                (b"GROUP", Some(_), Some(_)) if reader == ReadCommand::Client => {
                    return Err(GROUP_OPTION);
                }
                (b"GROUP", Some(group), Some(consumer)) => {
                    request.group = Some((group, consumer));
                }
                (b"NOACK", ..) if reader == ReadCommand::Client => return Err(NOACK_OPTION),
                (b"NOACK", ..) => request.delivery = DeliveryMode::Once,
                _ => return Err(CommandError::Syntax),
            }
            at += length;
        }
        Err(CommandError::Syntax)
    }

    /// Returns a copy of the request with a different `BLOCK` timeout. `args` must be the arguments
    /// from which `self` was parsed.
    pub fn with_timeout(&self, args: Args<'_>, timeout: Duration) -> OwnedRequest {
        // Use at least 1 ms, because a timeout of 0 would block forever.
        let millis = timeout.as_millis().max(1).to_string();
        let mut words: Vec<&[u8]> = args.iter().collect();
        words[self.timeout_place] = millis.as_bytes();
        OwnedRequest::from_arguments(words)
    }
}

fn unbalanced(reader: ReadCommand) -> CommandError {
    let (command, id) = match reader {
        ReadCommand::Client => ("xread", "ID, '+', or '$'"),
        ReadCommand::Group => ("xreadgroup", "ID or '>'"),
    };
    CommandError::new(format!(
        "ERR Unbalanced '{command}' list of streams: for each stream key an {id} must be \
         specified."
    ))
}

/// Starts one stream's section of a multi-stream reply. The caller must write an array of entries
/// next.
pub(super) fn begin_stream_reply<'p>(buffer: &'p mut ReplyItemBuffer<'_>, key: &[u8]) -> Reply<'p> {
    let mut reply = buffer.next_item();
    if reply.protocol() == Protocol::Two {
        reply.array_header(2);
    }
    reply.bulk(key);
    reply
}

/// Writes the collected per-stream replies, as an array in RESP2 or a map in RESP3.
pub(super) fn write_stream_replies(parts: &ReplyItemBuffer<'_>, reply: &mut Reply<'_>) {
    match reply.protocol() {
        Protocol::Two => parts.write_array(reply),
        Protocol::Three => parts.write_map(reply),
    }
}
