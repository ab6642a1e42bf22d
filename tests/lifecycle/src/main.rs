//! The lifecycle test, which checks that data survives restarts, migrations, backups and similar
//! operational events.
//!
//! The test sends the same random commands to real Aryavarth processes (the "site") and to a real
//! Redis (the "model"). Between batches of commands, the site goes through an event. For example,
//! it is backed up and then replaced by a new site restored from that backup. After every event,
//! the site and the model must contain the same data.
//!
//! ```text
//!  settings.rs ─┐                        ┌─▶ site ─────┐
//!  events.rs ───┼─▶ coverage ─▶ script ──┤             ├─▶ same contents? ─▶ shrink, report
//!  commands.txt ┘                        └─▶ model ────┘
//! ```
//!
//! Scripts are generated to cover pairs of events and settings. A failing script is shrunk and
//! saved so that it can be replayed.
//!
//! With `--procedures`, Redis goes through the events too: see `procedure.rs`.

#![allow(clippy::disallowed_methods, reason = "it drives real processes, with real files and time")]
#![allow(clippy::print_stdout, reason = "its output is the report")]

mod arguments;
mod client;
mod contents;
mod coverage;
mod events;
mod failure;
mod filters;
mod generator;
mod indexes;
mod modules;
mod procedure;
mod process;
mod run;
mod script;
mod settings;
mod site;
mod world;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use clap::Parser;

use crate::coverage::{Coverage, ScriptConstraints};
use crate::events::{EVENTS, Event};
use crate::procedure::Procedure;
use crate::run::{FailureReport, Scenario};
use crate::script::Script;
use crate::settings::Configuration;
use crate::world::BinaryDirs;

/// The choices for the `model` setting, each with the environment variable that names its
/// installation directory.
const MODELS: [(&str, &str); 3] =
    [("redis-8.8", "REDIS_8_8"), ("valkey-9.1", "VALKEY_9_1"), ("redis-7.0", "REDIS_7_0")];
/// Number of candidate script outlines to generate when steering a run towards uncovered pairs.
const CANDIDATES: usize = 12;
/// The lowest seed that is chosen at random. Those below it are the fixed seeds.
const FIRST_FRESH_SEED: u64 = 1 << 20;

/// Compare Aryavarth with a real Redis across restarts, migrations, backups and configuration
/// changes
///
/// The environment variables REDIS_8_8, VALKEY_9_1 and REDIS_7_0 must name directories that contain
/// a `redis-server`. REDIS_MODULES may list module files, whose data types are then tested too.
#[derive(Parser)]
struct Options {
    /// Directory containing `aryavarth` and `aryavarth-server` [default: this program's directory]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Run operator procedures against both Aryavarth and Redis; seeds and scripts then describe
    /// procedures
    #[arg(long, conflicts_with_all = ["all_pairs", "event", "without", "list_pairs"])]
    procedures: bool,
    /// Run the seeds from A up to but not including B [default: random seeds]
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Option<Range<u64>>,
    /// Start no new run after this many minutes, unless --all-pairs needs more [default: 1, or no
    /// limit with --seeds]
    #[arg(long)]
    minutes: Option<f64>,
    /// Prefer uncovered pairs of events and settings, and fail unless all pairs end up covered
    #[arg(long, conflicts_with_all = ["event", "without", "setting"])]
    all_pairs: bool,
    /// Replay these script files instead of generating scripts from seeds
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["seeds", "minutes", "all_pairs"])]
    replay: Vec<PathBuf>,
    /// Use only these events in generated scripts
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = events::find)]
    event: Vec<&'static Event>,
    /// Exclude these events from generated scripts
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = events::find)]
    without: Vec<&'static Event>,
    /// Use these settings in every run, for example topology=single
    #[arg(long, value_name = "NAME=CHOICE", value_delimiter = ',')]
    setting: Vec<String>,
    /// Number of events in a run, or of episodes in a procedure
    #[arg(long, default_value_t = 12)]
    length: usize,
    /// Number of runs to execute concurrently
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Stop after this many failures
    #[arg(long, default_value_t = 1)]
    max_failures: usize,
    /// Seconds to spend shrinking a failing script
    #[arg(long, default_value_t = 120)]
    shrink_seconds: u64,
    /// List each pair as covered, missing or impossible
    #[arg(long)]
    list_pairs: bool,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let range = text.split_once("..").and_then(|(a, b)| Some(a.parse().ok()?..b.parse().ok()?));
    range.filter(|range| !range.is_empty()).ok_or("expected a range such as 0..10".into())
}

/// The coverage and results shared by the concurrent jobs.
struct Progress {
    coverage: Coverage,
    /// Coverage that includes runs still in progress, so that two jobs do not target the same
    /// pairs.
    planned: Coverage,
    seeds: Range<u64>,
    passed: usize,
    failed: usize,
    /// The log directories of attempts that hit a transient failure and were repeated.
    repeated: Vec<PathBuf>,
}

struct Test {
    options: Options,
    programs: BinaryDirs,
    progress: Mutex<Progress>,
}

fn main() -> ExitCode {
    match Test::new(Options::parse()).and_then(|test| test.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

impl Test {
    fn new(options: Options) -> Result<Test, String> {
        let own = std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("");
        let mut programs = BinaryDirs {
            ours: options.programs.clone().unwrap_or(own),
            have_planted_panics: options.programs.is_none(),
            models: Vec::new(),
        };
        for (name, variable) in MODELS {
            let dir = std::env::var_os(variable).map(PathBuf::from);
            let dir = dir.filter(|dir| dir.join("redis-server").exists());
            let missing =
                format!("set {variable} to the directory with the redis-server of {name}");
            programs.models.push((name, dir.ok_or(missing)?));
        }
        if !programs.ours.join("aryavarth-server").exists() {
            return Err("aryavarth-server not found: build it, or give --programs".into());
        }
        options.setting.iter().try_for_each(|it| Configuration::default().set(it))?;
        let seeds =
            options.seeds.clone().unwrap_or(fastrand::u64(FIRST_FRESH_SEED..1 << 40)..u64::MAX);
        let progress = Progress {
            coverage: Coverage::new(),
            planned: Coverage::new(),
            seeds,
            passed: 0,
            failed: 0,
            repeated: Vec::new(),
        };
        Ok(Test { options, programs, progress: Mutex::new(progress) })
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no job has panicked")
    }

    fn run(&self) -> Result<(), String> {
        let begun = Instant::now();
        if !self.options.procedures {
            run::check_write_commands_are_listed(&self.programs)
                .map_err(|failure| failure.to_string())?;
        }
        let files = Mutex::new(self.options.replay.iter());
        let next_file = || files.lock().expect("no job has panicked").next();
        let job = || match self.options.replay.is_empty() {
            true if self.options.procedures => self.run_drawn_procedures(begun),
            true => self.run_seeds(begun),
            false => std::iter::from_fn(next_file).try_for_each(|file| self.replay(file)),
        };
        std::thread::scope(|scope| {
            let jobs: Vec<_> = (0..self.options.jobs).map(|_| scope.spawn(job)).collect();
            jobs.into_iter().try_for_each(|job| job.join().expect("no job has panicked"))
        })?;
        let Progress { coverage, passed, failed, repeated, .. } = &*self.progress();
        if self.options.list_pairs {
            print!("{}", coverage.detailed_report());
        }
        if !self.options.procedures {
            print!("{}", coverage.summary());
        }
        println!("{passed} runs passed and {failed} failed, in {} s", begun.elapsed().as_secs());
        println!("{} disturbed runs were repeated", repeated.len());
        repeated.iter().for_each(|logs| println!("  {}", logs.display()));
        if *failed > 0 {
            return Err("see the scripts above".into());
        }
        if self.options.all_pairs && !coverage.is_complete() {
            return Err("some pairs are not covered; --list-pairs names them".into());
        }
        Ok(())
    }

    fn replay(&self, file: &Path) -> Result<(), String> {
        let name = file.display().to_string();
        let in_file = |error: String| format!("{name}: {error}");
        let text = std::fs::read_to_string(file).map_err(|error| in_file(error.to_string()))?;
        if self.options.procedures {
            return self.run_procedure(&name, text.parse().map_err(in_file)?);
        }
        self.run_script(&name, &text.parse().map_err(in_file)?);
        Ok(())
    }

    /// Returns whether the time limit for starting new runs has passed.
    fn is_late(&self, begun: Instant) -> bool {
        let default = if self.options.seeds.is_some() { f64::MAX } else { 1.0 };
        begun.elapsed().as_secs_f64() / 60.0 > self.options.minutes.unwrap_or(default)
    }

    fn run_drawn_procedures(&self, begun: Instant) -> Result<(), String> {
        while !self.is_late(begun) && self.progress().failed < self.options.max_failures {
            let Some(seed) = self.progress().seeds.next() else { break };
            self.run_procedure(
                &format!("seed {seed}"),
                procedure::generate_procedure(seed, self.options.length),
            )?;
        }
        Ok(())
    }

    fn run_procedure(&self, name: &str, mut procedure: Procedure) -> Result<(), String> {
        self.options.setting.iter().try_for_each(|it| procedure.configuration.set(it))?;
        self.passes(name, &procedure);
        Ok(())
    }

    /// Returns the events and settings from which the script of `seed` is drawn.
    fn demands(&self, seed: u64) -> ScriptConstraints {
        let options = &self.options;
        let mut events = options.event.clone();
        if events.is_empty() {
            let draws_all = seed >= FIRST_FRESH_SEED || options.all_pairs;
            events.extend(EVENTS.iter().filter(|event| draws_all || event.is_in_fixed_seeds));
        }
        events.retain(|event| options.without.iter().all(|it| it.name != event.name));
        ScriptConstraints { events, settings: options.setting.clone(), length: options.length }
    }

    fn run_seeds(&self, begun: Instant) -> Result<(), String> {
        let options = &self.options;
        loop {
            let mut progress = self.progress();
            let steers = options.all_pairs && !progress.planned.is_complete();
            if progress.failed >= options.max_failures || (self.is_late(begun) && !steers) {
                return Ok(());
            }
            let Some(seed) = progress.seeds.next() else { return Ok(()) };
            let demands = self.demands(seed);
            let script = progress.planned.generate_script(
                seed,
                &demands,
                if steers { CANDIDATES } else { 1 },
            );
            let script = script.ok_or("these events are impossible with these settings")?;
            progress.planned.add(&script);
            drop(progress);
            let name = format!("seed {seed}{}", if steers { " (steered)" } else { "" });
            self.run_script(&name, &script);
        }
    }

    fn run_script(&self, name: &str, script: &Script) {
        if self.passes(name, script) {
            let mut progress = self.progress();
            let was_missing = progress.coverage.missing_pair_count();
            progress.coverage.add(script);
            if self.options.all_pairs && was_missing > 0 {
                println!("  {} pairs are missing", progress.coverage.missing_pair_count());
            }
        }
    }

    /// Runs a script, reports the result, and returns whether it passed.
    fn passes(&self, name: &str, script: &impl Scenario) -> bool {
        let begun = Instant::now();
        let mut repeated = Vec::new();
        let outcome = run::run(&self.programs, script, &mut repeated);
        self.progress().repeated.append(&mut repeated);
        match outcome {
            Ok(summary) => {
                println!("{name}: ok in {} s; {summary}", begun.elapsed().as_secs());
                self.progress().passed += 1;
                true
            }
            Err(report) => {
                self.progress().failed += 1;
                self.report_failure(name, script, report);
                false
            }
        }
    }

    fn report_failure(&self, name: &str, script: &impl Scenario, report: FailureReport) {
        println!("{name}: step {} failed\n{}", report.steps, report.failure);
        let time = Duration::from_secs(self.options.shrink_seconds);
        let (short, report) = script.shrink(&self.programs, report, time);
        let files = report.files.keep();
        let comment: String =
            report.failure.to_string().lines().map(|it| format!("# {it}\n")).collect();
        let text = format!("# {name}\n{comment}{short}");
        for (file, text) in [("script.txt", &text), ("original.txt", &script.to_string())] {
            if let Err(error) = std::fs::write(files.join(file), text) {
                println!("cannot write {file}: {error}");
            }
        }
        if text.lines().count() <= 60 {
            print!("{text}");
        }
        println!(
            "{name}: logs are beside the script: {}--replay {}\n",
            if self.options.procedures { "--procedures " } else { "" },
            files.join("script.txt").display()
        );
    }
}
