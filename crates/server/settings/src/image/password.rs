//! Handles `REDIS_PASSWORD`, which Bitnami's images enforce and the official images ignore. Here it
//! sets the password unless another source has already set one.

use super::variables::{Variables, env_var_error};
use crate::error::{ConfigProblem, SettingOrigin};
use crate::protection::{SecurityFeature, SecurityRequirement};
use crate::table::Config;
use crate::types::{Secret, Switch};

pub const NAMES: &[&str] = &["PASSWORD"];
const ALLOW_EMPTY: &str = "ALLOW_EMPTY_PASSWORD";

/// Applies the password variable to `config`. Must be called after all other sources.
pub fn apply(
    variables: &Variables<'_>,
    config: &mut Config,
) -> Result<Option<SecurityRequirement>, ConfigProblem> {
    let given = variables.get(NAMES);
    if config.has_password() {
        // An unreadable password file is not an error here, because a password is already
        // configured. The container's command may have read the file as root and passed the
        // password on.
        let differing = given.ok().flatten();
        let differing =
            differing.filter(|it| config.requirepass.reveal().is_some_and(|set| set != it.text));
        let Some(given) = differing else { return Ok(None) };
        let other = config.setting_origin("requirepass");
        if matches!(other, SettingOrigin::Variable(_)) {
            return Err(env_var_error(
                &given.variable,
                format!("differs from {other}"),
                "remove one of the two",
            ));
        }
        config
            .redis
            .notes
            .push(format!("{} is not used: {other} sets the password", given.variable));
        return Ok(None);
    }
    let Some(given) = given? else { return check_absence(variables, config) };
    if config.setting_origin("requirepass") == SettingOrigin::Default {
        config.requirepass = Secret::new(given.text.as_str());
        config.origins.record("requirepass", given.origin());
    }
    Ok(Some(SecurityRequirement(SecurityFeature::Password, given.origin())))
}

/// Checks that starting without a password is intended. An empty variable usually means that a
/// script failed to find the secret.
fn check_absence(
    variables: &Variables<'_>,
    config: &Config,
) -> Result<Option<SecurityRequirement>, ConfigProblem> {
    match variables.find_defined(NAMES) {
        Some(empty)
            if variables.get_exact(ALLOW_EMPTY)?.is_none() && !config.aclfile_requires_login() =>
        {
            Err(env_var_error(
                &empty,
                "must not be empty",
                "set a password, or ALLOW_EMPTY_PASSWORD=yes",
            ))
        }
        _ => check_allowance(variables),
    }
}

fn check_allowance(
    variables: &Variables<'_>,
) -> Result<Option<SecurityRequirement>, ConfigProblem> {
    let Some(allowed) = variables.get_exact(ALLOW_EMPTY)? else { return Ok(None) };
    Ok((allowed.parse_yes_no()? == Switch::No)
        .then(|| SecurityRequirement(SecurityFeature::Password, allowed.origin())))
}
