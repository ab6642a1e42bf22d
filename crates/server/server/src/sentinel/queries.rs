//! Answers `SENTINEL`, `ROLE` and `INFO` from the cluster overview. As in Redis, numbers are sent
//! as strings.

use std::fmt::Write;

use aryavarth_commands::help;
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::MasterName;

use super::overview::{ClusterOverview, Health, Instance};
use super::session::{SentinelResult, format_argument, wrong_arity_error};
use crate::version::{REDIS_VERSION, VERSION};

const HELP: &[(&str, &str)] = &[
    ("CKQUORUM <master-name>", "Checks that enough nodes are reachable to elect a leader"),
    ("FAILOVER <master-name>", "Hands the leadership over to another node"),
    ("GET-MASTER-ADDR-BY-NAME <master-name>", "Names the leader's host and port, if it is known"),
    ("MASTER <master-name>", "Describes the leader"),
    ("MASTERS", "Describes the leader, once for each name"),
    ("MYID", "Names this node"),
    ("REPLICAS <master-name>", "Describes the nodes that do not lead"),
    ("SENTINELS <master-name>", "Describes the Sentinel ports of the other nodes"),
];

type Fields = Vec<(&'static str, String)>;

/// The cluster state and master names from which Sentinel queries are answered.
#[derive(Clone, Copy)]
pub struct SentinelQueryHandler<'a> {
    pub overview: &'a ClusterOverview,
    pub names: &'a [MasterName],
}

impl<'a> SentinelQueryHandler<'a> {
    /// `SENTINEL subcommand [name]`
    pub fn sentinel(self, args: Args<'_>, reply: &mut Reply<'_>) -> SentinelResult {
        let subcommand = args.get(1).ok_or_else(|| wrong_arity_error("sentinel"))?;
        let subcommand = format_argument(subcommand).to_ascii_lowercase();
        let overview = self.overview;
        match (subcommand.as_str(), args.len()) {
            ("get-master-addr-by-name", 3) => {
                match self.resolve_master_name(&args[2]).ok().and(overview.leader()) {
                    Some(leader) => {
                        reply.array_header(2);
                        reply.bulk(leader.host().as_bytes());
                        reply.bulk(leader.port().to_string().as_bytes());
                    }
                    // A null reply makes clients try the next node.
                    None => reply.null_array(),
                }
            }
            ("masters", 2) => {
                maps(self.names.iter().filter_map(|name| self.master(name.as_str())), reply);
            }
            ("master", 3) => {
                let master = self.master(self.resolve_master_name(&args[2])?);
                map(&master.ok_or("ERR This node knows no leader yet")?, reply);
            }
            ("replicas" | "slaves", 3) => {
                self.resolve_master_name(&args[2])?;
                maps(overview.replicas.iter().map(|replica| self.replica(replica)), reply);
            }
            ("sentinels", 3) => {
                self.resolve_master_name(&args[2])?;
                let describe = |it: &Instance| fields(it.id.to_string(), "sentinel", it);
                maps(overview.sentinels.iter().map(describe), reply);
            }
            ("ckquorum", 3) => {
                self.resolve_master_name(&args[2])?;
                let usable = format!("{} usable Sentinels.", overview.reachable_voters);
                if overview.reachable_voters < overview.quorum() {
                    return Err(format!(
                        "NOQUORUM {usable} Too few nodes answer to elect a leader"
                    ));
                }
                reply.simple_string(&format!(
                    "OK {usable} Quorum and failover authorization can be reached"
                ));
            }
            ("myid", 2) => {
                let id = overview.myself.ok_or("ERR This node belongs to no cluster yet")?;
                reply.bulk(id.to_string().as_bytes());
            }
            ("help", 2) => {
                help::write_help(reply, "SENTINEL", HELP);
            }
            (
                "get-master-addr-by-name"
                | "masters"
                | "master"
                | "replicas"
                | "slaves"
                | "sentinels"
                | "ckquorum"
                | "failover"
                | "myid"
                | "help",
                _,
            ) => return Err(wrong_arity_error(&format!("sentinel|{subcommand}"))),
            ("monitor" | "remove" | "reset" | "set", _) => {
                return Err(
                    "ERR The Sentinel port changes no settings: use `aryavarth cluster`".to_owned()
                );
            }
            _ => return Err(format!("ERR unknown subcommand '{subcommand}'. Try SENTINEL HELP.")),
        }
        Ok(())
    }

    /// `ROLE`
    pub fn role(self, reply: &mut Reply<'_>) {
        reply.array_header(2);
        reply.bulk(b"sentinel");
        reply.array_header(self.names.len());
        self.names.iter().for_each(|name| reply.bulk(name.as_str().as_bytes()));
    }

    /// Handles `INFO [section …]`. `process_lines` contains the process-specific lines of the
    /// `server` section.
    pub fn info(
        self,
        sections: Args<'_>,
        process_lines: &str,
        client_count: usize,
        reply: &mut Reply<'_>,
    ) {
        let is_wanted = |name: &str| {
            let is = |at| {
                ["ALL", "DEFAULT", "EVERYTHING", name]
                    .iter()
                    .any(|it| sections.matches_keyword(at, it))
            };
            sections.is_empty() || (0..sections.len()).any(is)
        };
        let mut texts = Vec::new();
        if is_wanted("SERVER") {
            texts.push(format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\naryavarth_version:{VERSION}\r\n\
                 redis_mode:sentinel\r\n{process_lines}"
            ));
        }
        if is_wanted("CLIENTS") {
            texts.push(format!("# Clients\r\nconnected_clients:{client_count}\r\n"));
        }
        if is_wanted("SENTINEL") {
            texts.push(self.sentinel_section());
        }
        reply.verbatim(&texts.join("\r\n"));
    }

    fn sentinel_section(self) -> String {
        let overview = self.overview;
        let names = if overview.master.is_some() { self.names } else { &[] };
        let mut text =
            format!("# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n", names.len());
        let Some(master) = &overview.master else { return text };
        for (number, name) in names.iter().enumerate() {
            let _ = write!(
                text,
                "master{number}:name={},status={},address={},slaves={},sentinels={}\r\n",
                name.as_str(),
                if master.health == Health::Up { "ok" } else { "odown" },
                master.address,
                overview.replicas.len(),
                overview.sentinels.len() + 1,
            );
        }
        text
    }

    pub fn resolve_master_name(self, requested_name: &[u8]) -> Result<&'a str, &'static str> {
        let mut names = self.names.iter().map(MasterName::as_str);
        names
            .find(|name| name.as_bytes() == requested_name)
            .ok_or("ERR No such master with that name")
    }

    fn master(self, name: &str) -> Option<Fields> {
        let overview = self.overview;
        let mut fields = fields(name.to_owned(), "master", overview.master.as_ref()?);
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", overview.term.to_string()),
            ("num-slaves", overview.replicas.len().to_string()),
            ("num-other-sentinels", overview.sentinels.len().to_string()),
            ("quorum", overview.quorum().to_string()),
        ]);
        Some(fields)
    }

    fn replica(self, replica: &Instance) -> Fields {
        let master = self.overview.master.as_ref().map(|master| &master.address);
        let is_linked = replica.health == Health::Up && self.overview.leader().is_some();
        let mut fields = fields(replica.address.to_string(), "slave", replica);
        fields.extend([
            ("role-reported", "slave".to_owned()),
            ("master-link-status", if is_linked { "ok" } else { "err" }.to_owned()),
            ("master-host", master.map_or("?", |master| master.host()).to_owned()),
            ("master-port", master.map_or(0, |master| master.port()).to_string()),
        ]);
        fields
    }
}

/// Returns the fields common to masters, replicas and Sentinels.
fn fields(name: String, kind: &str, instance: &Instance) -> Fields {
    let flags = match (instance.health, kind) {
        (Health::Up, _) => kind.to_owned(),
        (Health::Down, "master") => "s_down,o_down,master,disconnected".to_owned(),
        (Health::Down, _) => format!("s_down,{kind},disconnected"),
    };
    vec![
        ("name", name),
        ("ip", instance.address.host().to_owned()),
        ("port", instance.address.port().to_string()),
        ("runid", instance.id.to_string()),
        ("flags", flags),
    ]
}

fn map(fields: &Fields, reply: &mut Reply<'_>) {
    reply.map_header(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn maps(all: impl Iterator<Item = Fields>, reply: &mut Reply<'_>) {
    let all: Vec<Fields> = all.collect();
    reply.array_header(all.len());
    all.iter().for_each(|fields| map(fields, reply));
}
