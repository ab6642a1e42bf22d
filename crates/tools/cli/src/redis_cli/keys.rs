//! The modes that scan the whole keyspace: `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`.

use std::collections::BTreeMap;

use aryavarth_resp::{Command, Value, cmd};
use aryavarth_types::types::{TypeInfo, ValueType};

use super::failure;
use super::options::Options;
use crate::failure::Result;
use crate::output::Output;
use crate::remote::{CommandAccess, ServerConnection};
use crate::repl::ReplyFormat;
use crate::repl::words::quote_bytes;

/// Number of `SCAN` commands between the pauses requested with `-i`.
const STEPS_BETWEEN_PAUSES: u64 = 100;
/// Number of keys that `--hotkeys` prints.
const HOT_KEYS: usize = 16;

/// The metric by which keys are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyMetric {
    Elements,
    Memory,
    /// Access frequency, as tracked by the `allkeys-lfu` and `volatile-lfu` eviction policies.
    Uses,
}

/// Prints all keys that match the pattern.
pub fn list(options: &Options, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    each_page(&mut link, options, |_, keys| {
        for key in keys {
            let text = match options.form {
                ReplyFormat::Formatted => quote_bytes(key).into_bytes(),
                _ => key.clone(),
            };
            output.write_bytes(&text)?;
            output.write_bytes(b"\n")?;
        }
        output.flush()
    })
}

/// Scans the whole keyspace, calling `visit` with the keys of each `SCAN` reply.
fn each_page(
    link: &mut ServerConnection,
    options: &Options,
    mut visit: impl FnMut(&mut ServerConnection, &[Vec<u8>]) -> Result<()>,
) -> Result<()> {
    let mut cursor = b"0".to_vec();
    let mut steps = 0_u64;
    loop {
        let mut scan = cmd("SCAN").arg(&cursor);
        if let Some(pattern) = &options.pattern {
            scan = scan.arg("MATCH").arg(pattern);
        }
        if options.count != 10 {
            scan = scan.arg("COUNT").number_arg(options.count);
        }
        let Value::Array(reply) = checked(link.try_query(&scan, CommandAccess::Reads)?)? else {
            return Err(failure("Error: unexpected reply to SCAN"));
        };
        let [Value::Bulk(next), Value::Array(found)] = &reply[..] else {
            return Err(failure("Error: unexpected reply to SCAN"));
        };
        let keys: Vec<Vec<u8>> = found.iter().filter_map(bulk).collect();
        visit(link, &keys)?;
        cursor.clone_from(next);
        if cursor == b"0" {
            return Ok(());
        }
        steps += 1;
        if steps.is_multiple_of(STEPS_BETWEEN_PAUSES) && !options.interval.is_zero() {
            std::thread::sleep(options.interval);
        }
    }
}

fn bulk(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Bulk(bytes) => Some(bytes.clone()),
        _ => None,
    }
}

fn checked(value: Value) -> Result<Value> {
    match value {
        Value::Error(error) => Err(failure(format!("Error: {error}"))),
        value => Ok(value),
    }
}

/// Sends commands in one pipeline and returns their replies.
fn pipeline(link: &mut ServerConnection, commands: &[Command]) -> Result<Vec<Value>> {
    let mut packed = Vec::new();
    commands.iter().for_each(|command| command.encode_into(&mut packed));
    link.send(&packed)
        .map_err(|broken| link.connection_lost_error(&broken, CommandAccess::Reads))?;
    commands.iter().map(|_| link.read_reply(CommandAccess::Reads)).collect()
}

/// Running totals for the keys of one type.
#[derive(Default)]
struct Sample {
    keys: u64,
    total: u64,
    largest: Option<(u64, String)>,
}

/// Prints the largest key of each type and a summary or, for `--hotkeys`, the most frequently
/// accessed keys.
pub fn print_top_keys(options: &Options, metric: KeyMetric, output: &mut Output) -> Result<()> {
    let mut link = options.endpoint.connect()?;
    let Value::Integer(all) = checked(link.try_query(&cmd("DBSIZE"), CommandAccess::Reads)?)?
    else {
        return Err(failure("Error: unexpected reply to DBSIZE"));
    };
    let sought = if metric == KeyMetric::Uses { "hot keys" } else { "biggest keys" };
    output.write_line(&format!(
        "\n# Reading all keys in search of the {sought}.\n\
         # To reduce the load on the server, add -i SECONDS:\n\
         # the search then pauses after every 100 pages.\n"
    ))?;
    if metric == KeyMetric::Uses {
        return most_used(&mut link, options, output);
    }
    let mut samples: BTreeMap<&str, Sample> = BTreeMap::new();
    let mut sampled = 0_u64;
    let mut length = 0_usize;
    each_page(&mut link, options, |link, keys| {
        let types = keys.iter().map(|key| cmd("TYPE").arg(key)).collect::<Vec<_>>();
        let types = pipeline(link, &types)?;
        let known = types.iter().map(|reply| match reply {
            Value::Simple(name) => ValueType::from_name(name.as_bytes()).map(ValueType::info),
            _ => None,
        });
        // Skip keys without a known type, such as those deleted since the scan.
        let known: Vec<_> =
            keys.iter().zip(known).filter_map(|(key, kind)| Some((key, kind?))).collect();
        let sizes = known.iter().map(|(key, info)| match (metric, info.length) {
            (KeyMetric::Elements, Some(length)) => cmd(length.command).arg(key),
            _ => match options.memory_samples {
                Some(samples) => {
                    cmd("MEMORY").arg("USAGE").arg(key).arg("SAMPLES").number_arg(samples)
                }
                None => cmd("MEMORY").arg("USAGE").arg(key),
            },
        });
        let sizes = pipeline(link, &sizes.collect::<Vec<_>>())?;
        let percent = 100.0 * sampled as f64 / all.max(1) as f64;
        for ((key, info @ TypeInfo { name, .. }), size) in known.iter().zip(&sizes) {
            let Value::Integer(size) = size else { continue };
            let size = u64::try_from(*size).unwrap_or(0);
            let sample = samples.entry(name).or_default();
            sample.keys += 1;
            sample.total += size;
            length += key.len();
            sampled += 1;
            if sample.largest.as_ref().is_none_or(|(largest, _)| size > *largest) {
                let name_of_key = quote_bytes(key);
                let unit = unit_of(metric, info);
                output.write_line(&format!(
                    "[{percent:05.2}%] Biggest {name:<6} found so far '{name_of_key}' with {size} {unit}"
                ))?;
                sample.largest = Some((size, name_of_key));
            }
        }
        output.flush()
    })?;
    summary(metric, &samples, sampled, length, output)
}

fn unit_of(measure: KeyMetric, info: &TypeInfo) -> &'static str {
    info.length.filter(|_| measure == KeyMetric::Elements).map_or("bytes", |length| length.unit)
}

fn summary(
    measure: KeyMetric,
    samples: &BTreeMap<&str, Sample>,
    sampled: u64,
    length: usize,
    output: &mut Output,
) -> Result<()> {
    let is_shown =
        |it: &ValueType| !matches!(it, ValueType::Module(_)) || samples.contains_key(it.name());
    let types = || ValueType::all().filter(is_shown).map(ValueType::info);
    let average = |total: f64, count: u64| if count == 0 { 0.0 } else { total / count as f64 };
    output.write_line(&format!(
        "\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!\n\
         Total key length in bytes is {length} (avg len {:.2})\n",
        average(length as f64, sampled)
    ))?;
    for info @ TypeInfo { name, .. } in types() {
        if let Some((size, key)) = samples.get(name).and_then(|sample| sample.largest.as_ref()) {
            let unit = unit_of(measure, info);
            output.write_line(&format!("Biggest {name:>6} found '{key}' has {size} {unit}"))?;
        }
    }
    output.write_line("")?;
    for info @ TypeInfo { name, .. } in types() {
        let (keys, total) = samples.get(name).map_or((0, 0), |sample| (sample.keys, sample.total));
        let percent = average(100.0 * keys as f64, sampled);
        let unit = unit_of(measure, info);
        let average = average(total as f64, keys);
        output.write_line(&format!(
            "{keys} {name}s with {total} {unit} ({percent:05.2}% of keys, avg size {average:.2})"
        ))?;
    }
    Ok(())
}

fn most_used(link: &mut ServerConnection, options: &Options, output: &mut Output) -> Result<()> {
    let mut hottest: Vec<(i64, String)> = Vec::new();
    let mut sampled = 0;
    each_page(link, options, |link, keys| {
        let asked: Vec<_> = keys.iter().map(|key| cmd("OBJECT").arg("FREQ").arg(key)).collect();
        for (key, uses) in keys.iter().zip(pipeline(link, &asked)?) {
            sampled += 1;
            if let Value::Integer(uses) = checked(uses)? {
                hottest.push((uses, quote_bytes(key)));
            }
        }
        hottest.sort_by_key(|(uses, _)| std::cmp::Reverse(*uses));
        hottest.truncate(HOT_KEYS);
        Ok(())
    })?;
    output.write_line(&format!(
        "\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!"
    ))?;
    for (uses, key) in hottest {
        output.write_line(&format!("hot key found with counter: {uses}\tkeyname: {key}"))?;
    }
    Ok(())
}
