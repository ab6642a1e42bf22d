//! Arguments of `aryavarth migrate`.

use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct MigrateArgs {
    #[command(subcommand)]
    pub command: Option<MigrateCommand>,
    /// Redis or Valkey server to migrate from, or one of its Sentinels or cluster nodes:
    /// redis://[USER:PASSWORD@]HOST:PORT, or rediss:// for TLS
    #[arg(required = true, value_name = "URL")]
    pub source: Option<String>,
    /// Server to migrate to, or any of its nodes; equivalent to --addr [default: 127.0.0.1:6379]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub to: Option<String>,
    /// Check what can be migrated, without changing anything
    #[arg(long)]
    pub check: bool,
    /// Erase any existing keys on the new server
    #[arg(long)]
    pub replace: bool,
    /// Proceed without the data that cannot be migrated: keys of unsupported types, module data,
    /// indexes with unsupported options, and users
    #[arg(long)]
    pub allow_loss: bool,
    /// Proceed even if the data exceeds the new server's maxmemory, which causes it to evict keys
    /// or reject writes
    #[arg(long, global = true)]
    pub allow_over_maxmemory: bool,
    /// Name of the master, if the Sentinel monitors more than one
    #[arg(long, value_name = "NAME")]
    pub master_name: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// Stop writes on the old server, wait for replication to catch up, and make the new server
    /// writable
    Finish(FinishMigrationArgs),
}

#[derive(Debug, Args)]
pub struct FinishMigrationArgs {
    /// URL of the old server, needed if it requires a user or TLS [default: the address that the
    /// new server replicates from]
    #[arg(value_name = "URL")]
    pub source: Option<String>,
    /// Leave the old server's configuration unchanged, because its clients have already stopped
    /// writing
    #[arg(long)]
    pub writers_stopped: bool,
}
