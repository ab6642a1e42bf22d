//! `CLIENT KILL`, in both its legacy single-address form and its form with filters.

use std::time::Duration;

use aryavarth_commands::counts::parse_positive;
use aryavarth_connections::clients::{Client, ClientId};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer;

use super::{Kind, live_clients};
use crate::run::ServerContext;

/// Whether the calling client is also killed if it matches the filter (`SKIPME`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Oneself {
    #[default]
    Spared,
    Included,
}

/// The filters of `CLIENT KILL`. A client is killed only if it matches all that are set.
#[derive(Default, PartialEq)]
struct Filter {
    id: Option<ClientId>,
    kind: Option<Kind>,
    user: Option<String>,
    peer: Option<Vec<u8>>,
    local: Option<Vec<u8>>,
    oldest: Option<Duration>,
    oneself: Oneself,
}

impl Filter {
    fn matches(&self, client: &Client) -> bool {
        self.id.is_none_or(|id| client.id() == id)
            && self.kind.is_none_or(|kind| kind == Kind::of(client))
            && self.user.as_ref().is_none_or(|user| client.names().user == *user)
            && self
                .peer
                .as_ref()
                .is_none_or(|peer| client.origin().peer_address().as_bytes() == peer)
            && self
                .local
                .as_ref()
                .is_none_or(|local| client.origin().local_address().as_bytes() == local)
            && self.oldest.is_none_or(|oldest| client.age() >= oldest)
    }
}

/// `CLIENT KILL ip:port` and `CLIENT KILL filter value [filter value …]`
pub(crate) fn kill(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len() == 3 {
        let filter = Filter {
            peer: Some(args[2].to_vec()),
            oneself: Oneself::Included,
            ..Filter::default()
        };
        if kill_all(cx, &filter) == 0 {
            return Err(CommandError::text("ERR No such client"));
        }
        reply.ok();
        return Ok(());
    }
    let filter = parse(cx, args)?;
    let killed = kill_all(cx, &filter);
    reply.unsigned_integer(killed);
    Ok(())
}

fn parse(cx: &ServerContext<'_, '_>, args: Args<'_>) -> Result<Filter, CommandError> {
    let mut filter = Filter::default();
    for at in (2..args.len()).step_by(2) {
        let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
        if args.matches_keyword(at, "ID") {
            let id = parse_positive(value, "ERR client-id should be greater than 0")?;
            filter.id = Some(ClientId(id as u64));
        } else if args.matches_keyword(at, "TYPE") {
            filter.kind = Some(Kind::parse(value)?);
        } else if args.matches_keyword(at, "ADDR") {
            filter.peer = Some(value.to_vec());
        } else if args.matches_keyword(at, "LADDR") {
            filter.local = Some(value.to_vec());
        } else if args.matches_keyword(at, "USER") {
            let name = String::from_utf8_lossy(value).into_owned();
            if cx.server().acl.get(value).is_none() {
                return Err(CommandError::new(format!("ERR No such user '{name}'")));
            }
            filter.user = Some(name);
        } else if args.matches_keyword(at, "MAXAGE") {
            filter.oldest = Some(parse_age(value)?);
        } else if args.matches_keyword(at, "SKIPME") {
            filter.oneself = match value.to_ascii_lowercase().as_slice() {
                b"yes" => Oneself::Spared,
                b"no" => Oneself::Included,
                _ => return Err(CommandError::Syntax),
            };
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok(filter)
}

fn parse_age(value: &[u8]) -> Result<Duration, CommandError> {
    let wrong = CommandError::text("ERR maxage is not an integer or out of range");
    let seconds = integer::parse_i64(value).ok_or(wrong)?;
    match u64::try_from(seconds) {
        Ok(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds)),
        _ => Err(CommandError::text("ERR maxage should be greater than 0")),
    }
}

/// Kills the clients that match `filter`, and returns how many there were.
fn kill_all(cx: &mut ServerContext<'_, '_>, filter: &Filter) -> usize {
    // For `TYPE master`, close only the socket to the replication source, so that data already
    // received is still applied.
    if *filter
        == (Filter { kind: Some(Kind::Master), oneself: filter.oneself, ..Filter::default() })
    {
        return cx.server().replica.source_state().map_or(0, |it| it.disconnect_masters());
    }
    let mut killed = 0;
    for client in
        live_clients(cx).iter().filter(|it| filter.matches(it) && Kind::of(it) != Kind::Master)
    {
        if client.id() != cx.session.client().id() {
            cx.server().workers.kill_client(client);
        } else if filter.oneself == Oneself::Included {
            // Close the caller's own connection gracefully, so that it still receives the reply.
            cx.session.close();
        } else {
            continue;
        }
        killed += 1;
    }
    killed
}
