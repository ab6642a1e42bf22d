//! Maps Redis Cluster options onto this server's settings for a node's announced client address and
//! for TLS between nodes.

use std::collections::BTreeMap;

use aryavarth_topology::Address;

use super::super::error::{ConfigProblem, SettingOrigin};
use super::super::table::Config;
use super::super::types::Switch;

/// The values given for read-only aliases such as `cluster-announce-ip`, with their origins.
#[derive(Default)]
pub(super) struct ClusterOptions(BTreeMap<&'static str, (String, SettingOrigin)>);

impl ClusterOptions {
    pub fn record(&mut self, alias: &'static str, value: String, origin: SettingOrigin) {
        self.0.insert(alias, (value, origin));
    }

    /// Applies the collected options to `config` after all options have been read. As in Redis, a
    /// standalone server ignores them.
    pub fn apply(&self, config: &mut Config) -> Result<(), ConfigProblem> {
        if config.cluster == Switch::No && config.replicated == Switch::No {
            return Ok(());
        }
        let wants_tls =
            self.value(config, "tls-cluster").is_some_and(|it| !it.eq_ignore_ascii_case("no"));
        if wants_tls && config.peer_tls_cert_file.is_none() {
            let advice =
                "set `peer-tls-cert-file`, `peer-tls-key-file` and `peer-tls-ca-cert-file`";
            return Err(self.problem(
                config,
                "tls-cluster",
                "nodes have no certificates for each other",
                advice,
            ));
        }
        if config.announce_address.is_none() {
            config.announce_address = self.address(config)?;
        }
        Ok(())
    }

    fn address(&self, config: &Config) -> Result<Option<Address>, ConfigProblem> {
        let first = |names: &[&'static str]| {
            names.iter().find_map(|name| Some((*name, self.value(config, name)?)))
        };
        let prefers_name = config.display_value("cluster-preferred-endpoint-type") == "hostname";
        let host = first(&["cluster-announce-hostname"]).filter(|_| prefers_name).or_else(|| {
            first(&[
                "cluster-announce-client-ipv4",
                "cluster-announce-client-ipv6",
                "cluster-announce-ip",
            ])
        });
        let tls_port = first(&["cluster-announce-client-tls-port", "cluster-announce-tls-port"]);
        let port = tls_port.filter(|_| config.tls_port != 0);
        let port =
            port.or_else(|| first(&["cluster-announce-client-port", "cluster-announce-port"]));
        let own = if config.port == 0 { config.tls_port } else { config.port };
        let number = match &port {
            None => own,
            Some((name, text)) => text
                .parse()
                .map_err(|_| self.problem(config, name, "not a port", "use 0 to 65535"))?,
        };
        match (host, port) {
            (Some((name, host)), _) => Address::new(&host, number).map(Some).map_err(|_| {
                self.problem(config, name, "not a host", "use an IP address or a host name")
            }),
            (None, Some((name, _))) if number != own => Err(self.problem(
                config,
                name,
                "the host is missing",
                "set `cluster-announce-ip`, too",
            )),
            (None, _) => Ok(None),
        }
    }

    /// Returns the value of an option, or `None` if it is empty or 0, which are the defaults.
    fn value(&self, config: &Config, name: &str) -> Option<String> {
        let value =
            self.0.get(name).map_or_else(|| config.display_value(name), |(value, _)| value.clone());
        Some(value).filter(|value| !value.is_empty() && value != "0")
    }

    fn problem(&self, config: &Config, name: &str, what: &str, advice: &str) -> ConfigProblem {
        let place = self
            .0
            .get(name)
            .map_or_else(|| config.setting_origin(name), |(_, place)| place.clone());
        let what = what.to_owned();
        let advice = Some(advice.to_owned());
        ConfigProblem { place, setting: Some(name.to_owned()), what, advice }
    }
}
