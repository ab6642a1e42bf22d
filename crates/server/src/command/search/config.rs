//! `FT.CONFIG`: the old names of the settings of searches.

use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, OwnedRequest, Protocol, Reply};

use crate::command::Command;
use crate::command::server::config;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("ft.config", run)
    .arity(-3)
    .flags("admin noscript no_multi")
    .categories("dangerous")
    .docs("GET or SET: reads or changes DEFAULT_DIALECT and TIMEOUT", "8.0.0", "O(1)")
    .deprecated("8.0.0", "`CONFIG` with the settings `search-*`")];

/// Each name, with that of its setting.
const NAMES: [(&str, &str); 2] =
    [("DEFAULT_DIALECT", "search-default-dialect"), ("TIMEOUT", "search-timeout")];

/// `FT.CONFIG GET name|*`, `FT.CONFIG SET name value`
fn run(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.is(1, "SET") && args.len() == 4 {
        let (_, setting) =
            NAMES.iter().find(|(name, _)| args.is(2, name)).ok_or(CommandError::text(
                "ERR the option is not supported: FT.CONFIG sets DEFAULT_DIALECT and TIMEOUT",
            ))?;
        let words = OwnedRequest::of([&args[0], &args[1], setting.as_bytes(), &args[3]]);
        return config::set(cx, words.args(), reply);
    }
    if !args.is(1, "GET") || args.len() != 3 {
        return Err(CommandError::Syntax);
    }
    let config = cx.server().config.current();
    let values = [i64::from(config.search_default_dialect), config.search_timeout.0];
    let is_asked = |name| args.is(2, name) || args.is(2, "*");
    let shown: Vec<_> = NAMES.iter().zip(values).filter(|((name, _), _)| is_asked(name)).collect();
    let is_map = reply.protocol() == Protocol::Three;
    if is_map {
        reply.map(shown.len())
    } else {
        reply.array(shown.len())
    }
    for ((name, _), value) in shown {
        if !is_map {
            reply.array(2);
        }
        reply.simple(name);
        reply.bulk(value.to_string().as_bytes());
    }
    Ok(())
}
