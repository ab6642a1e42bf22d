//! Supports the environment variables and configuration files of the Bitnami, Redis Stack and
//! Valkey container images. Each source overrides the ones to its left:
//!
//! ```text
//!  variables ◀── mounted files ◀── container command ◀── REDIS_ARGS, …_EXTRA_FLAGS
//!  (the password variable is applied last, unless another source has set a password)
//! ```
//!
//! These sources are honored only inside our own image. Elsewhere, a variable such as
//! `REDIS_PASSWORD` is meant for a client application.

mod password;
mod table;
mod variables;

use std::ffi::OsString;
use std::path::Path;

use self::table::{
    FILES, OPTION_LISTS, ROWS, SENTINEL_FOLDERS, SENTINEL_VARIABLES, VariableCondition,
    VariableFormat, VariableMapping,
};
use self::variables::{PREFIXES, VariableValue, Variables, env_var_error};
use crate::error::{ConfigProblem, SettingOrigin};
use crate::protection::{
    SecurityFeature, SecurityRequirement, implied_security_requirements, parse_switch,
};
use crate::redis::{Directive, RedisInvocation, SENTINEL_UNSUPPORTED_MESSAGE};
use crate::table::Config;
use crate::types::Switch;

/// The environment variable that selects which of the container image's Redis variables are
/// honored. Its values are `none`, `protections` (the image's default) and `all` (set by the
/// entrypoint if the container has no command).
pub const IMAGE_VARIABLE: &str = "ARYAVARTH_IMAGE_VARIABLES";

const USUAL_PORT: &str = "6379";
const PRIMARY_HOST: &[&str] = &["MASTER_HOST", "PRIMARY_HOST"];

/// The configuration requested by a container image's environment variables.
pub struct ImageConfig<'a> {
    variables: Variables<'a>,
    /// Options that the container's command line can override.
    pub defaults: Vec<Directive>,
    /// Options that take precedence over the container's command line.
    pub overrides: Vec<Directive>,
    requests: Vec<SecurityRequirement>,
}

impl<'a> ImageConfig<'a> {
    /// Reads the image variables from `environment`. Returns `None` when not running in the
    /// container image.
    pub fn read(
        environment: &'a [(OsString, OsString)],
    ) -> Result<Option<ImageConfig<'a>>, ConfigProblem> {
        let variables = Variables::new(environment);
        let has_command = match variables.get_exact(IMAGE_VARIABLE)?.map(|it| it.text).as_deref() {
            None | Some("none") => return Ok(None),
            Some("protections") => true,
            Some("all") => false,
            Some(_) => {
                return Err(env_var_error(
                    IMAGE_VARIABLE,
                    "not an allowed value",
                    "allowed: none, protections, all",
                ));
            }
        };
        let mut image = ImageConfig {
            variables,
            defaults: Vec::new(),
            overrides: Vec::new(),
            requests: Vec::new(),
        };
        image.read_rows(VariableCondition::Always)?;
        if !has_command {
            image.read_rows(VariableCondition::NoCommand)?;
            image.read_replication()?;
        }
        image.read_network()?;
        if !has_command {
            image.find_files();
        }
        if let Some(file) = image.variables.get(&["OVERRIDES_FILE"])? {
            image.defaults.retain(|other| other.words != ["include", &file.text]);
            image.add(&file, &["include", &file.text]);
        }
        image.read_option_lists()?;
        image.read_requests()?;
        Ok(Some(image))
    }

    /// Finalizes `config` after all other sources have been applied. Returns the security features,
    /// such as a password or TLS, that the environment variables ask for.
    pub fn finish(
        mut self,
        config: &mut Config,
    ) -> Result<Vec<SecurityRequirement>, ConfigProblem> {
        self.requests.extend(password::apply(&self.variables, config)?);
        // Drop duplicates, because a variable and a file may both disable the same command.
        let mut seen = std::collections::BTreeSet::new();
        let renamed = &mut config.redis.renamed_commands;
        renamed.retain(|(old, new)| !new.is_empty() || seen.insert(old.to_ascii_lowercase()));
        if config.port != 0 && self.requests.iter().any(|request| request.0 == SecurityFeature::Tls)
        {
            let note =
                format!("port {} serves clients without TLS: set it to 0 to close it", config.port);
            config.redis.notes.push(note);
        }
        Ok(self.requests)
    }

    fn add(&mut self, given: &VariableValue, words: &[&str]) {
        self.defaults.push(Directive::new(words, given.origin()));
    }

    fn text_or(&self, names: &[&str], default: &str) -> Result<String, ConfigProblem> {
        Ok(self.variables.get(names)?.map_or(default.to_owned(), |given| given.text))
    }

    fn read_rows(&mut self, when: VariableCondition) -> Result<(), ConfigProblem> {
        for VariableMapping(names, option, form, _) in ROWS.iter().filter(|row| row.3 == when) {
            let Some(given) = self.variables.get(names)? else { continue };
            match (form, parse_switch(&given.text)) {
                (VariableFormat::Switch, Some(switch)) => {
                    self.add(&given, &[option, switch.word()])
                }
                (VariableFormat::Switch | VariableFormat::Text, _) => {
                    self.add(&given, &[option, &given.text])
                }
                (VariableFormat::Commands, _) => {
                    for command in given.text.replace(',', " ").split_whitespace() {
                        self.add(&given, &[option, command, ""]);
                    }
                }
            }
        }
        Ok(())
    }

    fn read_network(&mut self) -> Result<(), ConfigProblem> {
        if let Some(remote) = self.variables.get(&["ALLOW_REMOTE_CONNECTIONS"])?
            && remote.parse_yes_no()? == Switch::No
        {
            self.add(&remote, &["bind", "127.0.0.1"]);
        }
        if let Some(tls) = self.variables.get(&["TLS_ENABLED"])?
            && tls.parse_yes_no()? == Switch::Yes
        {
            let port = self.text_or(&["TLS_PORT_NUMBER", "TLS_PORT"], USUAL_PORT)?;
            // Disable the plaintext port only if TLS takes it over. Bitnami's images serve both
            // ports when they differ.
            if port == self.text_or(&["PORT_NUMBER"], USUAL_PORT)? {
                self.add(&tls, &["port", "0"]);
            }
            self.add(&tls, &["tls-port", &port]);
            self.read_rows(VariableCondition::Tls)?;
        }
        Ok(())
    }

    fn read_replication(&mut self) -> Result<(), ConfigProblem> {
        let primary = self.variables.get(PRIMARY_HOST)?;
        let Some(mode) = self.variables.get(&["REPLICATION_MODE"])? else {
            return self.refuse_sentinel();
        };
        self.read_rows(VariableCondition::Replication)?;
        match mode.text.as_str() {
            "master" | "primary" => return Ok(()),
            "slave" | "replica" => {}
            _ => {
                return Err(env_var_error(
                    &mode.variable,
                    "not an allowed value",
                    "allowed: master, primary, slave, replica",
                ));
            }
        }
        let (host, port) = if let Some(sentinel) = self.variables.get(&["SENTINEL_HOST"])? {
            let name =
                self.text_or(&["SENTINEL_MASTER_NAME", "SENTINEL_PRIMARY_NAME"], "mymaster")?;
            (format!("{name}@{}", sentinel.text), self.text_or(&["SENTINEL_PORT_NUMBER"], "26379")?)
        } else if let Some(primary) = primary {
            (
                primary.text,
                self.text_or(&["MASTER_PORT_NUMBER", "PRIMARY_PORT_NUMBER"], USUAL_PORT)?,
            )
        } else {
            let advice = "set REDIS_MASTER_HOST or VALKEY_PRIMARY_HOST";
            return Err(env_var_error(&mode.variable, "a replica needs a primary", advice));
        };
        self.add(&mode, &["replicaof", &host, &port]);
        Ok(())
    }

    /// Fails if the container is configured for Bitnami's Sentinel image.
    fn refuse_sentinel(&self) -> Result<(), ConfigProblem> {
        let advice = format!(
            "{SENTINEL_UNSUPPORTED_MESSAGE}. If this container is a server, set REDIS_REPLICATION_MODE"
        );
        for name in SENTINEL_VARIABLES {
            if let Some(given) = self.variables.get(&[name])? {
                return Err(env_var_error(&given.variable, "asks for a Sentinel", &advice));
            }
        }
        let Some(folder) = SENTINEL_FOLDERS.iter().find(|folder| Path::new(folder).exists()) else {
            return Ok(());
        };
        let place = SettingOrigin::Whole(folder.into());
        Err(ConfigProblem { place, ..env_var_error(folder, "asks for a Sentinel", &advice) })
    }

    /// Includes the well-known configuration files that exist. A file in an unreadable directory is
    /// assumed to exist, so that startup fails instead of ignoring it.
    fn find_files(&mut self) {
        let found = FILES.iter().filter(|file| Path::new(file).try_exists().unwrap_or(true));
        let include =
            |file: &&str| Directive::new(&["include", file], SettingOrigin::Whole(file.into()));
        self.defaults.extend(found.map(include));
    }

    fn read_option_lists(&mut self) -> Result<(), ConfigProblem> {
        for name in OPTION_LISTS {
            let Some(given) = self.variables.get(&[name])? else { continue };
            // Split on spaces without interpreting quotes, as the original container images do. The
            // exception is an empty pair of quotes, as in `--save ""`, which Redis treats as an
            // empty value.
            let words = given.text.split_whitespace();
            let words = words.map(|word| if matches!(word, "''" | "\"\"") { "" } else { word });
            let Ok(RedisInvocation::Serve(list)) =
                RedisInvocation::parse(words.map(OsString::from))
            else {
                return Err(env_var_error(
                    &given.variable,
                    "not a list of options",
                    "write --NAME VALUE …",
                ));
            };
            if let Some(file) = list.file {
                self.add(&given, &["include", &file.to_string_lossy()]);
            }
            let options = list.options.into_iter();
            self.overrides.extend(options.map(|words| Directive { words, place: given.origin() }));
        }
        Ok(())
    }

    /// Collects the environment variables that ask for a security feature, such as a password or
    /// TLS. Likely misspellings of known variables are included.
    fn read_requests(&mut self) -> Result<(), ConfigProblem> {
        let tls = self.variables.get(&["TLS_ENABLED"])?;
        let is_tls_off = tls.is_some_and(|tls| parse_switch(&tls.text) == Some(Switch::No));
        for (name, value) in &self.variables.0 {
            let rest = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix));
            let rest = rest.unwrap_or_default().trim_end_matches("_FILE");
            if *name == "REQUIREPASS" {
                self.requests.push(SecurityRequirement(
                    SecurityFeature::Password,
                    SettingOrigin::Variable((*name).to_owned()),
                ));
            } else if !(password::NAMES.contains(&rest) || (is_tls_off && rest.starts_with("TLS_")))
            {
                self.requests.extend(implied_security_requirements(
                    &["redis", "valkey"],
                    name,
                    &value.to_string_lossy(),
                ));
            }
        }
        if let Some(variable) = self.variables.find_defined(&["ACLFILE"]) {
            // An empty `ACLFILE` is harmless only if a password is set.
            self.requests.push(SecurityRequirement(
                SecurityFeature::Password,
                SettingOrigin::Variable(variable),
            ));
        }
        Ok(())
    }
}
