//! `--stat`: prints a line of server statistics every second.

use std::time::Duration;

use aryavarth_client::Info;
use aryavarth_resp::{Value, cmd};

use super::failure;
use super::options::Options;
use crate::failure::Result;
use crate::output::Output;
use crate::remote::CommandAccess;

const HEADER: &str = "\
------- data ------ --------------------- load -------------------- - child -
keys       mem      clients blocked requests            connections          ";
/// The header is repeated after this many lines.
const LINES: u64 = 20;

/// Prints a line of statistics every second, or at the interval given with `-i`.
pub fn run(options: &Options, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    let interval =
        if options.interval.is_zero() { Duration::from_secs(1) } else { options.interval };
    let mut number = 0_u64;
    let mut before = None;
    loop {
        let info = match link.try_query(&cmd("INFO"), CommandAccess::Reads)? {
            Value::Error(error) => return Err(failure(format!("ERROR: {error}"))),
            reply => Info::from_reply(&reply)
                .ok_or_else(|| failure("ERROR: unexpected reply to INFO"))?,
        };
        if number.is_multiple_of(LINES) {
            output.write_line(HEADER)?;
        }
        output.write_line(&line(&info, &mut before))?;
        output.flush()?;
        number += 1;
        std::thread::sleep(interval);
    }
}

fn line(info: &Info, before: &mut Option<u64>) -> String {
    let field = |name: &str| info.numeric_field(name).unwrap_or(0);
    let keys: u64 = info.databases().map(|(_, keys)| keys).sum();
    let all = field("total_commands_processed");
    let since = before.replace(all).map_or(0, |before| all.saturating_sub(before));
    let requests = format!("{all} (+{since})");
    let child = match (field("rdb_bgsave_in_progress"), field("aof_rewrite_in_progress")) {
        (0, 0) if field("loading") != 0 => "LOAD",
        (0, 0) => "",
        (_, 0) => "SAVE",
        (0, _) => "AOF",
        _ => "SAVE+AOF",
    };
    format!(
        "{keys:<11}{:<8} {:<8}{:<8}{requests:<19} {:<12}{child}",
        size(field("used_memory")),
        field("connected_clients"),
        field("blocked_clients"),
        field("total_connections_received"),
    )
}

/// Formats a byte count the way `redis-cli` does, for example as `1.02M`.
fn size(bytes: u64) -> String {
    let units = [(1_u64 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    let unit = units.into_iter().find(|(size, _)| bytes >= *size);
    unit.map_or(format!("{bytes}B"), |(size, name)| {
        format!("{:.2}{name}", bytes as f64 / size as f64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_columns_of_the_header() {
        let info = "used_memory:1069547\r\nconnected_clients:1\r\nblocked_clients:0\r\n\
                    total_commands_processed:47\r\ntotal_connections_received:46\r\n\
                    db0:keys=5,expires=0\r\ndb3:keys=2,expires=1\r\n";
        let expected = "7          1.02M    1       0       47 (+7)             46          ";
        assert_eq!(line(&Info::new(info), &mut Some(40)), expected);
    }
}
