//! The parent process, which spawns a child for each combination of benchmark and store and
//! collects the results.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use serde_json::json;

use crate::Result;
use crate::child::{catch_interrupts, interrupted, supervise};
use crate::cli::{Args, Settings};
use crate::metrics::{Figures, medians};
use crate::rows::{self, Row, Work};
use crate::scratch::Scratch;
use crate::stores;
use crate::workloads::{Message, Part, Task};

/// Runs the benchmarks selected by `args` and prints the results.
pub fn run(args: &Args) -> Result<()> {
    if args.list {
        list();
        return Ok(());
    }
    let rows = rows::select(&args.rows)?;
    let stores = select_stores(&args.stores)?;
    catch_interrupts();
    let mut run = Run {
        args,
        scratch: Scratch::new(args.dir.as_deref())?,
        json: args.json.as_ref().map(File::create).transpose()?,
    };
    for (place, value) in args.value.iter().enumerate() {
        let wanted = rows.iter().filter(|row| place == 0 || !row.has_own_value());
        for row in wanted {
            run.row(row, &stores, *value)?;
        }
    }
    if interrupted() { Err("interrupted".into()) } else { Ok(()) }
}

fn list() {
    println!("rows:");
    for row in rows::ROWS {
        println!("  {:<24} {}", row.name, row.title);
    }
    println!("stores:");
    for name in stores::names() {
        println!("  {name}");
    }
}

fn select_stores(chosen: &[String]) -> Result<Vec<&'static str>> {
    for name in chosen {
        if !stores::names().any(|known| known == name) {
            return Err(format!("no store is called '{name}' (see --list)").into());
        }
    }
    let is_chosen = |name: &&str| chosen.is_empty() || chosen.iter().any(|wanted| wanted == name);
    Ok(stores::names().filter(is_chosen).collect())
}

struct Run<'a> {
    args: &'a Args,
    scratch: Scratch,
    json: Option<File>,
}

/// The results of one store in one benchmark.
#[derive(Default)]
struct Cell {
    runs: Vec<Figures>,
    notes: Vec<String>,
    errors: Vec<String>,
}

impl Cell {
    fn print(&self, store: &str) {
        for (name, median) in medians(&self.runs) {
            println!("  {store:<18} {name:<24} {median:>16.2}");
        }
        for remark in self.errors.iter().chain(&self.notes) {
            println!("  {store:<18} {remark}");
        }
    }
}

impl Run<'_> {
    fn row(&mut self, row: &'static Row, stores: &[&'static str], value: usize) -> Result<()> {
        if row.work == Work::Machine {
            return self.machine(row, value);
        }
        let mut cells: Vec<Cell> = stores.iter().map(|_| Cell::default()).collect();
        let runs = row.runs(usize::from(self.args.runs));
        println!("{}: {}", row.name, heading(row, &self.args.settings(value, runs)));
        // Alternate between the stores after each run, so that fluctuations in machine performance
        // affect all stores alike. The exception is a benchmark that fills a store once and reuses
        // it: a single child process then performs all runs for that store.
        let (rounds, in_child) = if row.starts_fresh() { (runs, 1) } else { (1, runs) };
        for _ in 0..rounds {
            for (store, cell) in stores.iter().zip(&mut cells) {
                if interrupted() || !cell.errors.is_empty() {
                    continue;
                }
                let settings = self.args.settings(value, in_child);
                let messages = self.measure(row, store, settings);
                self.keep(row, store, value, messages, cell)?;
            }
        }
        for (store, cell) in stores.iter().zip(&cells) {
            cell.print(store);
        }
        Ok(())
    }

    fn machine(&mut self, row: &'static Row, value: usize) -> Result<()> {
        println!("{}: {}", row.name, row.title);
        let mut limits = Vec::new();
        for message in self.measure(row, stores::OURS, self.args.settings(value, 1))? {
            match message {
                Message::Machine(lines) => limits = lines,
                Message::Failed(error) => limits = vec![("failed".into(), error)],
                _ => {}
            }
        }
        for (name, limit) in &limits {
            println!("  {name}: {limit}");
        }
        let line = json!({ "row": row.name, "limits": limits });
        self.write_json(&line)
    }

    fn measure(&self, row: &Row, store: &str, settings: Settings) -> Result<Vec<Message>> {
        let limit = self.time_limit(&settings);
        let dir = self.scratch.fresh()?;
        let row_name = row.name.to_owned();
        let store = store.to_owned();
        let mut task = Task { row: row_name, store, dir, part: Part::WriteUntilKilled, settings };
        let mut messages = Vec::new();
        if matches!(row.work, Work::Reopen | Work::Summary) {
            messages = supervise(&task, limit)?;
            if messages.iter().any(|message| matches!(message, Message::Failed(_))) {
                return Ok(messages);
            }
        }
        task.part = Part::Measure;
        let mut second = supervise(&task, limit)?;
        // The summary benchmark splits one run across two child processes, so merge their metrics.
        if let Some(Message::Run { figures: earlier, .. }) = messages.first()
            && let Some(Message::Run { figures, .. }) = second.first_mut()
        {
            figures.extend(earlier.clone());
        }
        Ok(second)
    }

    /// Returns the time limit for a child. It is generous, because it should only catch stores that
    /// hang, not slow ones.
    fn time_limit(&self, settings: &Settings) -> Duration {
        let keys = settings.keys.max(settings.memory_keys) as f64;
        let timed = settings.limit
            + settings.runs as f64 * (settings.seconds * 4.0 + settings.idle_timeout);
        let derived = 120.0 + 2.0 * timed + settings.idle_timeout + keys / 10_000.0;
        Duration::from_secs_f64(self.args.child_limit.unwrap_or(derived))
    }

    fn keep(
        &mut self,
        row: &Row,
        store: &str,
        value: usize,
        messages: Result<Vec<Message>>,
        cell: &mut Cell,
    ) -> Result<()> {
        let messages = messages.unwrap_or_else(|error| vec![Message::Failed(error.to_string())]);
        for message in messages {
            match message {
                Message::Run { figures, notes } => {
                    let run = cell.runs.len() + 1;
                    self.write_json(&json!({
                        "row": row.name, "store": store, "value": value, "keys": self.args.keys,
                        "run": run, "figures": figures, "notes": notes,
                    }))?;
                    cell.runs.push(figures);
                    cell.notes.extend(notes);
                }
                Message::Failed(error) => {
                    self.write_json(&json!({
                        "row": row.name, "store": store, "value": value, "error": error,
                    }))?;
                    cell.errors.push(error);
                }
                Message::Ready | Message::Machine(_) => {}
            }
        }
        Ok(())
    }

    fn write_json(&mut self, line: &serde_json::Value) -> Result<()> {
        if let Some(file) = &mut self.json {
            writeln!(file, "{line}")?;
        }
        Ok(())
    }
}

fn heading(row: &Row, settings: &Settings) -> String {
    let keys = match row.work {
        Work::Memory { .. } => settings.memory_keys,
        Work::Transactions { keys, .. } => keys.min(settings.keys),
        _ => settings.keys,
    };
    if row.has_own_value() {
        return format!("{} ({keys} keys)", row.title);
    }
    format!("{} ({keys} keys of 16 B, values of {} B)", row.title, settings.value)
}
