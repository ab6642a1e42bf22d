//! Idempotent producers: `XCFGSET`, `XIDMPRECORD`, and the options `IDMP` and `IDMPAUTO` of `XADD`.

use std::ops::RangeInclusive;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::Context;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::stream::{IdempotentMessage, MessageRetention, StreamId};

use super::unix_millis;
use crate::definition::Command;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xcfgset", xcfgset)
        .arity(-2)
        .flags("write fast")
        .key(1, "RW update")
        .docs(
            "Sets how long a stream remembers the messages of idempotent producers",
            "8.6.0",
            "O(log N) with N stored elements",
        )
        .arguments(&[
            arg::KEY,
            arg::integer("idmp-duration").token("IDMP-DURATION").optional(),
            arg::integer("idmp-maxsize").token("IDMP-MAXSIZE").optional(),
        ]),
    Command::new("xidmprecord", xidmprecord)
        .arity(5)
        .flags("write denyoom fast")
        .key(1, "RW update")
        .docs(
            "Notes that an entry has come from an idempotent producer; for replicas and files",
            "8.6.2",
            "O(log N) with N stored elements",
        )
        .arguments(&[arg::KEY, arg::string("pid"), arg::string("iid"), arg::string("stream-id")]),
];

pub(super) const PRODUCER: Argument = arg::one_of(
    "idmp",
    &[
        arg::string("pid").token("IDMPAUTO"),
        arg::block("idmp", &[arg::string("pid"), arg::string("iid")]).token("IDMP"),
    ],
);

/// The parsed `IDMP producer message` or `IDMPAUTO producer` option, which makes an `XADD`
/// idempotent.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdempotencyOption<'a> {
    name: &'a [u8],
    /// The message's idempotency ID, or `None` if it is derived from the entry's fields
    /// (`IDMPAUTO`).
    message: Option<&'a [u8]>,
}

impl<'a> IdempotencyOption<'a> {
    /// Parses an `IDMP` or `IDMPAUTO` option at the start of `args`, if one is present.
    pub fn parse(args: Args<'a>) -> Option<IdempotencyOption<'a>> {
        let message = match args.matches_keyword(0, "IDMPAUTO") {
            true => None,
            false => Some(args.get(2).filter(|_| args.matches_keyword(0, "IDMP"))?),
        };
        Some(IdempotencyOption { name: args.get(1)?, message })
    }

    /// Checks that neither the producer ID nor the message ID is empty, and returns the number of
    /// arguments that follow the option's keyword.
    pub fn validate_and_count_args(self) -> Result<usize, CommandError> {
        let (option, what) = match (self.name, self.message) {
            ([], None) => ("IDMPAUTO", "producer"),
            ([], Some(_)) => ("IDMP", "producer"),
            (_, Some([])) => ("IDMP", "idempotent"),
            (_, message) => return Ok(1 + usize::from(message.is_some())),
        };
        Err(CommandError::from_reason(format!(
            "syntax error, {option} requires a non-empty {what} ID"
        )))
    }

    pub fn idempotent_message(
        self,
        cx: &mut Context<'_, '_>,
        fields: &[&[u8]],
    ) -> Result<IdempotentMessage, CommandError> {
        let Some(name) = self.message else {
            cx.work_budget().declare_bytes_to_copy(fields.iter().map(|field| field.len()).sum())?;
            cx.reserve_memory(self.name.len())?;
            return Ok(IdempotentMessage::from_content(self.name, fields));
        };
        cx.reserve_memory(self.name.len() + name.len())?;
        Ok(IdempotentMessage { producer: self.name.to_vec(), name: name.to_vec() })
    }
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
fn xcfgset(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.stream(&args[1]).set_dedup_retention(|old| parse_retention(args.starting_at(2), old))?;
    reply.ok();
    Ok(())
}

fn parse_retention(
    options: Args<'_>,
    old: MessageRetention,
) -> Result<MessageRetention, CommandError> {
    const SETTINGS: [(&str, RangeInclusive<u64>, &str); 2] = [
        ("IDMP-DURATION", MessageRetention::SECONDS, "seconds"),
        ("IDMP-MAXSIZE", MessageRetention::SIZES, "entries"),
    ];
    let mut given = [None; 2];
    for at in (0..options.len()).step_by(2) {
        let place = SETTINGS.iter().position(|(name, ..)| options.matches_keyword(at, name));
        let (place, value) = place.zip(options.get(at + 1)).ok_or(CommandError::Syntax)?;
        let (name, range, unit) = SETTINGS[place].clone();
        if given[place].is_some() {
            return Err(CommandError::from_reason(format!("{name} specified multiple times")));
        }
        given[place] = u64::try_from(parse_integer(value)?).ok().filter(|it| range.contains(it));
        if given[place].is_none() {
            let (least, most) = range.into_inner();
            let text = format!("{name} must be between {least} and {most} {unit}");
            return Err(CommandError::from_reason(text));
        }
    }
    match given {
        [None, None] => Err(CommandError::text("ERR At least one parameter must be specified")),
        [seconds, max_size] => Ok(MessageRetention {
            seconds: seconds.unwrap_or(old.seconds),
            max_size: max_size.unwrap_or(old.max_size),
        }),
    }
}

/// `XIDMPRECORD key producer message id`
fn xidmprecord(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let id = StreamId::parse(&args[4], 0).map_err(CommandError::from_reason)?;
    cx.reserve_memory(args[2].len() + args[3].len())?;
    let message = || match (&args[2], &args[3]) {
        ([], _) => Err(CommandError::text("ERR producer ID must be non-empty")),
        (_, []) => Err(CommandError::text("ERR idempotent ID must be non-empty")),
        (producer, name) => {
            Ok(IdempotentMessage { producer: producer.to_vec(), name: name.to_vec() })
        }
    };
    let now = unix_millis(cx);
    cx.stream(&args[1]).record_message(message, id, now)?;
    reply.ok();
    Ok(())
}
