//! Arguments of `aryavarth migrate`.

use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct Migrate {
    #[command(subcommand)]
    pub command: Option<MigrateCommand>,
    /// The Redis or Valkey, one of its Sentinels, or a node of its cluster: redis://[USER:PASSWORD@]HOST:PORT, or rediss:// with TLS
    #[arg(required = true, value_name = "URL")]
    pub source: Option<String>,
    /// The server that takes over, or one of its nodes; the same as --addr [default: 127.0.0.1:6379]
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub to: Option<String>,
    /// Only check what can be taken over; change nothing
    #[arg(long)]
    pub check: bool,
    /// Erase the keys that the new server has
    #[arg(long)]
    pub replace: bool,
    /// Go on without what cannot be taken over: keys of other types, data of modules, indexes with unsupported options, and users
    #[arg(long)]
    pub allow_loss: bool,
    /// Go on although the data exceeds the maxmemory of the new server, which then evicts keys or refuses writes
    #[arg(long, global = true)]
    pub allow_over_maxmemory: bool,
    /// The name of the master, if the Sentinel knows several
    #[arg(long, value_name = "NAME")]
    pub master_name: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// Stop writes to the old server, wait for the last ones, and let clients write to the new one
    Finish(Finish),
}

#[derive(Debug, Args)]
pub struct Finish {
    /// The old server, if it needs a user or TLS [default: the address that the new server follows]
    #[arg(value_name = "URL")]
    pub source: Option<String>,
    /// Change no setting of the old server: its clients have stopped writing
    #[arg(long)]
    pub writers_stopped: bool,
}
