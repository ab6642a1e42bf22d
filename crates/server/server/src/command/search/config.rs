//! `FT.CONFIG`, which exposes the search settings under their legacy names.

use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, OwnedRequest, Protocol, Reply};
use aryavarth_settings::{SEARCH_NAMES, search_setting};

use crate::cluster_wide::edit::ChangeAuthor;
use crate::cluster_wide::settings;
use crate::command::Command;
use crate::command::server::config;
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::new("ft.config", run)
    .arity(-3)
    .flags("admin noscript no_multi")
    .categories("dangerous")
    .docs("GET or SET: reads or changes a setting of searches", "8.0.0", "O(1)")
    .deprecated("8.0.0", "`CONFIG` with the settings `search-*`")];

/// `FT.CONFIG GET name|*`, `FT.CONFIG SET name value`
fn run(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.matches_keyword(1, "SET") && args.len() == 4 {
        let setting = search_setting(&args[2])
            .ok_or(CommandError::text("Invalid option: FT.CONFIG GET * lists the options"))?;
        // Apply the setting cluster-wide, because clients configure one node but may send searches
        // to any.
        if cx.server().data.is_sharded() {
            let values = cx
                .server()
                .config
                .snapshot()
                .to_cluster_settings(&[(setting.as_bytes(), &args[3])])?;
            let author = ChangeAuthor::new(cx.session, cx.spec);
            return cx.offload_and_reply_ok(reply, move |server| {
                settings::set(server, &author, &values)
            });
        }
        let words =
            OwnedRequest::from_arguments([&args[0], &args[1], setting.as_bytes(), &args[3]]);
        return config::set(cx, words.args(), reply);
    }
    if !args.matches_keyword(1, "GET") || args.len() != 3 {
        return Err(CommandError::Syntax);
    }
    let config = cx.server().config.snapshot();
    let is_asked = |name| args.matches_keyword(2, name) || args.matches_keyword(2, "*");
    let shown: Vec<_> = SEARCH_NAMES.iter().filter(|(name, _)| is_asked(name)).collect();
    let is_map = reply.protocol() == Protocol::Three;
    if is_map {
        reply.map_header(shown.len())
    } else {
        reply.array_header(shown.len())
    }
    for (name, setting) in shown {
        if !is_map {
            reply.array_header(2);
        }
        reply.simple_string(name);
        let value = config.display_value(setting);
        reply.bulk(if value == "-1" { b"unlimited" } else { value.as_bytes() });
    }
    Ok(())
}
