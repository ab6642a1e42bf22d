//! The benchmark workloads and the loop that times them. Each kind of workload has its own module.

mod compaction;
mod durable;
mod get;
mod load;
mod memory;
mod overwrite;
mod phase;
mod prepare;
mod rank;
mod reopen;
mod scan;
mod summary;
mod transactions;
mod ycsb;
mod ycsb_e;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Result;
use crate::cli::Settings;
use crate::data::Data;
use crate::metrics::Figures;
use crate::rows::{self, Keys, Work};
use crate::stores::{self, Durability, Index, Store};
use crate::usage::{Disk, Memory};

/// The stage of a benchmark that a child process runs. Only `reopen` and `summary` have more than
/// one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Run the measurement.
    Measure,
    /// Fill the store, notify the parent, and keep writing until killed.
    WriteUntilKilled,
}

/// The benchmark, store and settings that a child process should run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Task {
    pub row: String,
    pub store: String,
    pub dir: PathBuf,
    pub part: Part,
    pub settings: Settings,
}

/// A message that a child sends to the parent as soon as it has something to report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message {
    /// The store is filled and is being written to, so the parent may now kill the child.
    Ready,
    /// The metrics of one run.
    Run { figures: Figures, notes: Vec<String> },
    /// The measured hardware limits, each as a label and a formatted result.
    Machine(Vec<(String, String)>),
    /// The measurement failed.
    Failed(String),
}

/// A callback that sends a message to the parent process.
pub type Say<'a> = &'a mut dyn FnMut(&Message);

/// A task together with the state that all workloads need to run it.
struct Bench<'a> {
    task: &'a Task,
    data: Data,
    keys: u64,
    index: Index,
    /// The memory usage of the process before the store was opened.
    before: Memory,
}

/// Runs the workload of `task` and reports its results through `say`.
pub fn run(task: &Task, say: Say<'_>) -> Result<()> {
    let row = rows::find(&task.row).ok_or("no such row")?;
    let settings = &task.settings;
    let (key_len, value_len, keys) = match row.work {
        Work::Memory { key_len } => (key_len, 8, settings.memory_keys),
        _ => (16, settings.value, settings.keys),
    };
    let (index, data) = match row.keys {
        Keys::Hashed => (Index::Hashed, Data::new(key_len, value_len)),
        Keys::Ordered => (Index::Ordered, Data::new(key_len, value_len)),
        // Leave room for twice as many keys, because YCSB E can double their number.
        Keys::Ranked => (Index::Ordered, Data::in_order(key_len, value_len, 2 * keys)),
    };
    // The summary measures the ordered keyspace separately, as the store `aryavarth-ordered`.
    let index = if row.work == Work::Summary { Index::Hashed } else { index };
    let bench = Bench { task, data, keys, index, before: Memory::now()? };
    match row.work {
        Work::Machine => say(&Message::Machine(crate::machine::limits(&task.dir, settings)?)),
        Work::Summary if task.part == Part::WriteUntilKilled => summary::run(&bench, say)?,
        Work::Summary => reopen::measure(&bench, 0, say)?,
        Work::Load => load::run(&bench, say)?,
        Work::Overwrite => overwrite::run(&bench, say)?,
        Work::Get { pick, threads } => get::run(&bench, pick, threads, say)?,
        Work::Ycsb { reads, threads } => ycsb::run(&bench, reads, threads, say)?,
        Work::Durable { writers } => durable::run(&bench, writers, say)?,
        Work::Transactions { durability, threads, keys } => {
            transactions::run(&bench, durability, threads, keys, say)?
        }
        Work::Reopen if task.part == Part::WriteUntilKilled => reopen::prepare(&bench, say)?,
        Work::Reopen => reopen::measure(&bench, overwrite::ROUNDS, say)?,
        Work::Memory { .. } => memory::run(&bench, say)?,
        Work::Compaction => compaction::run(&bench, say)?,
        Work::Scan { length, direction } => scan::run(&bench, length, direction, say)?,
        Work::ScanCompacted { length } => scan::compacted(&bench, length, say)?,
        Work::ScanBesideWriter { length, scanners } => {
            scan::beside_writer(&bench, length, scanners, say)?
        }
        Work::YcsbE => ycsb_e::run(&bench, say)?,
        Work::Count { length } => rank::count(&bench, length, say)?,
        Work::Nth => rank::nth(&bench, say)?,
    }
    Ok(())
}

impl Bench<'_> {
    fn open(&self, durability: Durability) -> Result<Box<dyn Store>> {
        let cache = self.task.settings.cache_mib << 20;
        let options = stores::Options { durability, cache, index: self.index };
        stores::open(&self.task.store, &self.task.dir, options)
    }

    fn memory_figures(&self, figures: &mut Figures) -> Result<()> {
        let grown = Memory::now()? - self.before;
        let keys = self.keys as f64;
        figures.insert("rss_per_key".into(), grown.resident as f64 / keys);
        figures.insert("rss_anon_per_key".into(), grown.anonymous as f64 / keys);
        Ok(())
    }

    fn disk_figures(&self, figures: &mut Figures) -> Result<()> {
        let disk = Disk::of(&self.task.dir)?;
        figures.insert("disk_bytes".into(), disk.allocated as f64);
        figures.insert("disk_apparent".into(), disk.apparent as f64);
        figures.insert("space_amplification".into(), disk.allocated as f64 / self.live_bytes());
        Ok(())
    }

    fn gauge_figures(&self, store: &dyn Store, figures: &mut Figures) {
        for (name, value) in store.gauges() {
            match name {
                "index_bytes" => {
                    figures.insert("index_bytes_per_key".into(), value / self.keys as f64)
                }
                _ => figures.insert(name.into(), value),
            };
        }
    }

    fn live_bytes(&self) -> f64 {
        self.keys as f64 * self.data.pair_len() as f64
    }
}
