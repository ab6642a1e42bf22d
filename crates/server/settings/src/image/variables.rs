//! Reads an environment variable of a container image, trying all of its names: `REDIS_X`,
//! `VALKEY_X`, and the files named by `REDIS_X_FILE` and `VALKEY_X_FILE`. If several are set, they
//! must agree.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use crate::disk;
use crate::error::{ConfigProblem, SettingOrigin};
use crate::load::is_kubernetes_service_variable;
use crate::protection::parse_switch;
use crate::types::Switch;

pub const PREFIXES: [&str; 2] = ["REDIS_", "VALKEY_"];

/// The environment, without the variables that Kubernetes sets for services.
pub struct Variables<'a>(pub BTreeMap<&'a str, &'a OsStr>);

/// The name and value of an environment variable that is set. The value may be a secret.
pub struct VariableValue {
    pub variable: String,
    pub text: String,
}

impl VariableValue {
    pub fn origin(&self) -> SettingOrigin {
        SettingOrigin::Variable(self.variable.clone())
    }

    pub fn parse_yes_no(&self) -> Result<Switch, ConfigProblem> {
        parse_switch(&self.text)
            .ok_or_else(|| env_var_error(&self.variable, "neither yes nor no", "write yes or no"))
    }
}

pub fn env_var_error(variable: &str, problem: impl Into<String>, advice: &str) -> ConfigProblem {
    let place = SettingOrigin::Variable(variable.to_owned());
    ConfigProblem { place, setting: None, what: problem.into(), advice: Some(advice.to_owned()) }
}

impl<'a> Variables<'a> {
    pub fn new(environment: &'a [(OsString, OsString)]) -> Variables<'a> {
        let all = environment.iter().filter_map(|(name, value)| Some((name.to_str()?, &**value)));
        Variables(
            all.filter(|(name, value)| !is_kubernetes_service_variable(name, value)).collect(),
        )
    }

    /// Returns the variable with exactly this name, or `None` if it is unset or empty.
    pub fn get_exact(&self, variable: &str) -> Result<Option<VariableValue>, ConfigProblem> {
        let Some(value) = self.0.get(variable).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        let text = value
            .to_str()
            .ok_or_else(|| env_var_error(variable, "the value is not UTF-8", "change it"))?;
        Ok(Some(VariableValue { variable: variable.to_owned(), text: text.to_owned() }))
    }

    /// Looks up the unprefixed `names` under every prefix and in their `_FILE` forms. Returns
    /// `None` if all are unset or empty, and fails if they disagree.
    pub fn get(&self, names: &[&str]) -> Result<Option<VariableValue>, ConfigProblem> {
        let mut found = Vec::new();
        for variable in spellings(names) {
            found.extend(self.get_exact(&variable)?);
            found.extend(self.get_exact(&format!("{variable}_FILE"))?.map(content).transpose()?);
        }
        if let Some(other) = found.iter().find(|other| other.text != found[0].text) {
            let what = format!("differs from {}", found[0].variable);
            return Err(env_var_error(&other.variable, what, "remove one of the two"));
        }
        Ok(found.pop())
    }

    /// Returns the full name of a variable that is set, even to an empty value, and that matches
    /// one of `names`. Each name is tried with every supported prefix, and with and without the
    /// `_FILE` suffix.
    pub fn find_defined(&self, names: &[&str]) -> Option<String> {
        let mut all = spellings(names).flat_map(|name| [format!("{name}_FILE"), name]);
        all.find(|name| self.0.contains_key(name.as_str()))
    }
}

fn spellings(names: &[&str]) -> impl Iterator<Item = String> {
    names.iter().flat_map(|name| PREFIXES.map(|prefix| format!("{prefix}{name}")))
}

/// Reads the file that a variable names, stripping trailing line breaks.
fn content(
    VariableValue { variable, text: path }: VariableValue,
) -> Result<VariableValue, ConfigProblem> {
    let text = disk::read_text(Path::new(&path)).map_err(|error| {
        let advice = "the server's user must be able to read it: by default redis (999)";
        env_var_error(&variable, format!("{path} cannot be read: {error}"), advice)
    })?;
    if text.trim().is_empty() {
        let advice = "write the value into it, or remove the variable";
        return Err(env_var_error(&variable, format!("{path} is empty"), advice));
    }
    Ok(VariableValue { variable, text: text.trim_end_matches(['\r', '\n']).to_owned() })
}
