//! Client-side caching: `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use aryavarth_connections::clients::{CachingPolicy, Client, ClientId, TrackingMode};
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer};
use aryavarth_resp::{Args, Reply};

use super::is_on;
use crate::run::ServerContext;

/// The options of `CLIENT TRACKING`.
#[derive(Default)]
struct Options<'a> {
    target: Option<Arc<Client>>,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    skips_own: bool,
}

fn parse<'a>(cx: &ServerContext<'_, '_>, args: Args<'a>) -> Result<Options<'a>, CommandError> {
    let mut options = Options::default();
    let mut at = 3;
    while at < args.len() {
        let value = args.get(at + 1);
        match value {
            Some(id) if args.matches_keyword(at, "REDIRECT") => {
                if options.target.is_some() {
                    return Err(CommandError::text(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                let id = u64::try_from(parse_integer(id)?).ok().map(ClientId);
                let target = id.and_then(|id| cx.server().clients.get(id));
                options.target = Some(target.ok_or(CommandError::text(
                    "ERR The client ID you want redirect to does not exist",
                ))?);
                at += 1;
            }
            Some(prefix) if args.matches_keyword(at, "PREFIX") => {
                options.prefixes.push(prefix);
                at += 1;
            }
            _ if args.matches_keyword(at, "BCAST") => options.is_broadcast = true,
            _ if args.matches_keyword(at, "OPTIN") => options.opts_in = true,
            _ if args.matches_keyword(at, "OPTOUT") => options.opts_out = true,
            _ if args.matches_keyword(at, "NOLOOP") => options.skips_own = true,
            _ => return Err(CommandError::Syntax),
        }
        at += 1;
    }
    Ok(options)
}

/// Checks options against each other and against the current mode.
fn check(
    options: &Options<'_>,
    current: Option<TrackingMode>,
) -> Result<CachingPolicy, CommandError> {
    if !options.is_broadcast && !options.prefixes.is_empty() {
        return Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    if current.is_some_and(|mode| mode.is_broadcast != options.is_broadcast) {
        return Err(CommandError::text(
            "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
             then re-enabling it with a different mode.",
        ));
    }
    if options.is_broadcast && (options.opts_in || options.opts_out) {
        return Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
    }
    let caching = match (options.opts_in, options.opts_out) {
        (true, true) => {
            return Err(CommandError::text(
                "ERR You can't specify both OPTIN mode and OPTOUT mode",
            ));
        }
        (true, false) => CachingPolicy::OptIn,
        (false, true) => CachingPolicy::OptOut,
        (false, false) => CachingPolicy::All,
    };
    match (current.map(|mode| mode.caching), caching) {
        (Some(CachingPolicy::OptIn), CachingPolicy::OptOut)
        | (Some(CachingPolicy::OptOut), CachingPolicy::OptIn) => Err(CommandError::text(
            "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
        )),
        _ => Ok(caching),
    }
}

/// Rejects overlapping prefixes, which would cause duplicate invalidations.
fn check_prefixes(known: &BTreeSet<Arc<[u8]>>, new: &[&[u8]]) -> CommandResult {
    let mut checked = BTreeSet::new();
    for prefix in new {
        if let Some(other) = overlapping(known, prefix) {
            return Err(overlaps(prefix, "an existing", other));
        }
        if let Some(other) = overlapping(&checked, prefix) {
            return Err(overlaps(other, "another provided", prefix));
        }
        checked.insert(*prefix);
    }
    Ok(())
}

/// Finds a member of `set` that overlaps `prefix`, meaning that one starts with the other.
///
/// The non-empty members never overlap each other, so it is enough to check the empty prefix and
/// the two sorted neighbors of `prefix`.
fn overlapping<'s, T: Borrow<[u8]> + Ord>(set: &'s BTreeSet<T>, prefix: &[u8]) -> Option<&'s [u8]> {
    let text = |member: &'s T| -> &'s [u8] { member.borrow() };
    let until: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Included(prefix));
    let from: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Included(prefix), Bound::Unbounded);
    let before = set.range::<[u8], _>(until).next_back().map(text);
    let after = set.range::<[u8], _>(from).next().map(text);
    let before = before.filter(|other| prefix.starts_with(other));
    let empty = || set.get::<[u8]>(&[]).map(text);
    before.or_else(|| after.filter(|other| other.starts_with(prefix))).or_else(empty)
}

fn overlaps(prefix: &[u8], which: &str, other: &[u8]) -> CommandError {
    CommandError::new(format!(
        "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not \
         overlap.",
        String::from_utf8_lossy(prefix),
        String::from_utf8_lossy(other)
    ))
}

/// `CLIENT TRACKING ON|OFF [REDIRECT client-id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT]
/// [NOLOOP]`
pub(super) fn tracking(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let options = parse(cx, args)?;
    let server = cx.server();
    let notifier = &server.notifier;
    if !is_on(args)? {
        if let Some(table) = notifier.stop_tracking(cx.session) {
            server.jobs.run_in_background(Box::new(move |_| drop(table)));
        }
        reply.ok();
        return Ok(());
    }
    let caching = check(&options, cx.session.tracking_mode())?;
    if options.is_broadcast {
        check_prefixes(&notifier.tracking().prefixes(cx.session.client().id()), &options.prefixes)?;
    }
    let Options { target, mut prefixes, is_broadcast, skips_own, .. } = options;
    if is_broadcast && prefixes.is_empty() {
        prefixes.push(b"");
    }
    let mode = TrackingMode { caching, is_exception: false, is_broadcast, skips_own };
    notifier.start_tracking(cx.session, mode, target, &prefixes);
    reply.ok();
    Ok(())
}

/// `CLIENT CACHING YES|NO`
pub(super) fn caching(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let Some(mode) = cx.session.tracking_mode() else {
        return Err(CommandError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN \
             or OPTOUT mode enabled",
        ));
    };
    match (args.matches_keyword(2, "YES"), args.matches_keyword(2, "NO")) {
        (true, _) if mode.caching != CachingPolicy::OptIn => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
        (_, true) if mode.caching != CachingPolicy::OptOut => {
            return Err(CommandError::text(
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ));
        }
        (false, false) => return Err(CommandError::Syntax),
        _ => cx.session.begin_caching_override(),
    }
    reply.ok();
    Ok(())
}

/// `CLIENT GETREDIR`
pub(super) fn get_redirection(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.integer(cx.session.client().tracking_redirect_id());
    Ok(())
}

/// `CLIENT TRACKINGINFO`
pub(super) fn tracking_info(
    cx: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let client = cx.session.client();
    let is_broken = client.has_broken_redirection();
    let flags =
        cx.session.tracking_mode().map_or_else(|| vec!["off"], |mode| flags(mode, is_broken));
    let prefixes = cx.server().notifier.tracking().prefixes(client.id());
    reply.map_header(3);
    reply.map_key("flags").set_header(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.map_key("redirect").integer(client.tracking_redirect_id());
    reply.map_key("prefixes").bulk_array(&*prefixes);
    Ok(())
}

fn flags(mode: TrackingMode, is_broken: bool) -> Vec<&'static str> {
    let flags = [
        (true, "on"),
        (mode.is_broadcast, "bcast"),
        (mode.caching == CachingPolicy::OptIn, "optin"),
        (mode.caching == CachingPolicy::OptIn && mode.is_exception, "caching-yes"),
        (mode.caching == CachingPolicy::OptOut, "optout"),
        (mode.caching == CachingPolicy::OptOut && mode.is_exception, "caching-no"),
        (mode.skips_own, "noloop"),
        (is_broken, "broken_redirect"),
    ];
    flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_of_a_client_do_not_overlap() {
        let known = BTreeSet::from([b"user:"[..].into()]);
        let text = |new: &[&[u8]]| match check_prefixes(&known, new) {
            Ok(()) => "fine".to_owned(),
            Err(error) => error.to_string(),
        };
        assert_eq!(text(&[b"order:", b"item:"]), "fine");
        assert!(text(&[b"user:"]).contains("'user:' overlaps with an existing prefix 'user:'"));
        assert!(text(&[b"user:1"]).contains("overlaps with an existing prefix 'user:'"));
        assert!(text(&[b"a", b"ab"]).contains("'a' overlaps with another provided prefix 'ab'"));
    }
}
