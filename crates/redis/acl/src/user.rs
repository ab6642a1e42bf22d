//! A single ACL user: its enabled state, passwords and selectors.

use aryavarth_types::glob::STEPS_PER_MILLISECOND;

use super::error::{RuleError, SetUserError};
use super::password::PasswordDigest;
use super::selector::Selector;
use crate::spec::CommandList;

/// The length, in bytes, of the key or channel name that is assumed when limiting the cost of a
/// user's patterns. Matching a name of this length against all of the user's patterns should take
/// at most about a millisecond.
const LONG_NAME: usize = 1024;
/// Maximum number of rules in one request, including those inside selectors. The limit is needed
/// because each rule is compared with the rules that the user already has.
const MAX_RULES_PER_REQUEST: usize = 16_384;
/// Maximum total number of passwords, selectors and command rules that clients can give a user.
/// Logins and permission checks search these linearly.
const MAX_RULES_PER_USER: usize = 4096;

/// Distinguishes users that had the same name at different times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UserId(pub(super) u64);

/// An ACL user. It is immutable once it has been published in the store.
#[derive(Clone, Debug)]
pub struct User {
    pub(super) id: UserId,
    name: Box<[u8]>,
    enabled: bool,
    /// Whether any password is accepted (`nopass`).
    no_password: bool,
    sanitizes_payload: bool,
    passwords: Vec<PasswordDigest>,
    root: Selector,
    selectors: Vec<Selector>,
    /// Whether the user's selectors initially allow all channels, as set by `acl-pubsub-default`.
    pub(super) starts_with_channels: bool,
    /// Whether the root selector allows everything, which is the fast path of permission checks.
    unrestricted: bool,
    /// Whether every command that the user may run is allowed to access any key.
    opens_all_keys: bool,
}

/// The fields of an `ACL GETUSER` reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserDescription {
    /// The user's flags, such as `on`, `off` and `nopass`.
    pub flags: Vec<&'static str>,
    /// The password digests, in hexadecimal.
    pub passwords: Vec<String>,
    /// The rules of the root selector.
    pub root: SelectorDescription,
    /// The additional selectors, which are written in parentheses.
    pub selectors: Vec<SelectorDescription>,
}

/// The rules of a selector, formatted in ACL rule syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorDescription {
    /// The command rules, such as `-@all +get`.
    pub commands: Vec<u8>,
    /// The key patterns, such as `~a* %R~b*`.
    pub keys: Vec<u8>,
    /// The channel patterns, such as `&news`.
    pub channels: Vec<u8>,
    /// The database rule, such as `db=0,2`, or `None` if all databases are allowed.
    pub databases: Option<Vec<u8>>,
}

impl From<&Selector> for SelectorDescription {
    fn from(selector: &Selector) -> SelectorDescription {
        SelectorDescription {
            commands: selector.describe_commands(),
            keys: selector.describe_keys(),
            channels: selector.describe_channels(),
            databases: selector.databases.describe(),
        }
    }
}

impl User {
    /// Creates a disabled user with no permissions.
    pub(super) fn new(id: UserId, name: &[u8]) -> User {
        User {
            id,
            name: name.into(),
            enabled: false,
            no_password: false,
            sanitizes_payload: true,
            passwords: Vec::new(),
            root: Selector::new(),
            selectors: Vec::new(),
            starts_with_channels: false,
            unrestricted: false,
            opens_all_keys: false,
        }
    }

    /// Makes the user's selectors start out with access to all channels.
    pub(super) fn with_all_channels(mut self) -> User {
        self.starts_with_channels = true;
        self.root = self.new_selector();
        self
    }

    fn new_selector(&self) -> Selector {
        let mut selector = Selector::new();
        if self.starts_with_channels {
            selector.allow_all_channels();
        }
        selector
    }

    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns whether the user can log in. Disabling a user does not affect existing connections.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub fn is_passwordless(&self) -> bool {
        self.no_password
    }

    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    #[inline]
    pub fn may_access_all_keys(&self) -> bool {
        self.opens_all_keys
    }

    /// Returns all selectors, starting with the root selector.
    pub(super) fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Returns whether `digest` matches one of the user's passwords. To avoid timing leaks, it
    /// always compares against all of the passwords and against a dummy digest.
    pub(super) fn has_password(&self, digest: &PasswordDigest) -> bool {
        let mut found = PasswordDigest::DUMMY.matches(digest);
        for password in &self.passwords {
            found |= password.matches(digest);
        }
        found.into()
    }

    /// Applies `rules` in order, resolving command names in `commands`. After an error, the user
    /// may be partially modified and must be discarded.
    pub(super) fn apply_rules<R: AsRef<[u8]>>(
        &mut self,
        rules: &[R],
        commands: CommandList,
    ) -> Result<(), SetUserError> {
        self.apply_checked(rules, commands, |_| Ok(()))
    }

    /// Like [`apply_rules`](User::apply_rules), but also limits the cost of matching the user's
    /// patterns, and the number of its other rules. A user that was loaded from a file may already
    /// exceed a limit. Such a user can still be changed, as long as the excess does not grow.
    pub(super) fn apply_client_rules<R: AsRef<[u8]>>(
        &mut self,
        rules: &[R],
        commands: CommandList,
    ) -> Result<(), SetUserError> {
        let mut words = rules.iter().flat_map(|rule| rule.as_ref().split(u8::is_ascii_whitespace));
        if let Some(excess) = words.nth(MAX_RULES_PER_REQUEST) {
            return Err(SetUserError::Rule(to_string_lossy(excess), RuleError::TooMany));
        }
        let max_rules = self.rule_count().max(MAX_RULES_PER_USER);
        let most = self.steps().max(STEPS_PER_MILLISECOND);
        // Check the cost limit after every rule rather than only at the end. This also bounds the
        // time spent searching for duplicate patterns.
        let check = |user: &User| {
            if user.rule_count() > max_rules {
                return Err(RuleError::TooMany);
            }
            if user.steps() <= most { Ok(()) } else { Err(RuleError::Cost) }
        };
        self.apply_checked(rules, commands, check)
    }

    fn apply_checked<R: AsRef<[u8]>>(
        &mut self,
        rules: &[R],
        commands: CommandList,
        check: impl Fn(&User) -> Result<(), RuleError>,
    ) -> Result<(), SetUserError> {
        for rule in merge_selectors(rules)? {
            let applied = self.apply(&rule, commands).and_then(|()| check(self));
            applied.map_err(|error| SetUserError::Rule(to_string_lossy(&rule), error))?;
        }
        self.unrestricted = self.root.allows_everything();
        let has_all_keys = self.all_selectors().all(Selector::allows_all_keys);
        self.opens_all_keys = self.unrestricted || has_all_keys;
        Ok(())
    }

    /// Returns the total number of passwords, additional selectors and command rules.
    fn rule_count(&self) -> usize {
        let command_rules: usize = self.all_selectors().map(Selector::command_rule_count).sum();
        self.passwords.len() + self.selectors.len() + command_rules
    }

    /// Returns the cost, in steps, of matching a long name against all of the user's patterns.
    fn steps(&self) -> usize {
        self.all_selectors().map(|it| it.match_cost(LONG_NAME)).sum()
    }

    fn apply(&mut self, rule: &[u8], commands: CommandList) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        if is("on") || is("off") {
            self.enabled = is("on");
        } else if is("skip-sanitize-payload") || is("sanitize-payload") {
            self.sanitizes_payload = is("sanitize-payload");
        } else if is("nopass") || is("resetpass") {
            self.no_password = is("nopass");
            self.passwords.clear();
        } else if is("clearselectors") {
            self.selectors.clear();
        } else if is("reset") {
            let user = User::new(self.id, &self.name);
            *self = if self.starts_with_channels { user.with_all_channels() } else { user };
        } else {
            self.apply_marked(rule, commands)?;
        }
        Ok(())
    }

    fn apply_marked(&mut self, rule: &[u8], commands: CommandList) -> Result<(), RuleError> {
        let digest = |text| PasswordDigest::from_hex(text).ok_or(RuleError::BadDigest);
        match rule {
            [] => {}
            [b'>', password @ ..] => self.add_password(PasswordDigest::from_password(password)),
            [b'#', text @ ..] => self.add_password(digest(text)?),
            [b'<', password @ ..] => {
                self.remove_password(&PasswordDigest::from_password(password))?
            }
            [b'!', text @ ..] => self.remove_password(&digest(text)?)?,
            [b'(', rules @ .., b')'] => {
                let selector = self.new_selector().parse(rules, commands)?;
                self.selectors.push(selector);
            }
            _ => self.root.apply(rule, commands)?,
        }
        Ok(())
    }

    fn add_password(&mut self, digest: PasswordDigest) {
        if !self.passwords.contains(&digest) {
            self.passwords.push(digest);
        }
        self.no_password = false;
    }

    fn remove_password(&mut self, digest: &PasswordDigest) -> Result<(), RuleError> {
        let position = self.passwords.iter().position(|known| known == digest);
        self.passwords.remove(position.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.no_password {
            flags.push("nopass");
        }
        let sanitizes = self.sanitizes_payload;
        flags.push(if sanitizes { "sanitize-payload" } else { "skip-sanitize-payload" });
        flags
    }

    pub fn description(&self) -> UserDescription {
        UserDescription {
            flags: self.flags(),
            passwords: self.passwords.iter().map(PasswordDigest::to_string).collect(),
            root: SelectorDescription::from(&self.root),
            selectors: self.selectors.iter().map(SelectorDescription::from).collect(),
        }
    }

    /// Formats the user as `user NAME rules...` for `ACL LIST` and ACL files, without a trailing
    /// newline.
    pub fn to_acl_line(&self) -> Vec<u8> {
        let mut parts = vec![b"user".to_vec(), self.name.to_vec()];
        parts.extend(self.flags().into_iter().map(|flag| flag.as_bytes().to_vec()));
        parts.extend(self.passwords.iter().map(|digest| format!("#{digest}").into_bytes()));
        parts.push(self.root.describe());
        let selectors = self.selectors.iter();
        parts.extend(selectors.map(|selector| [b"(", &*selector.describe(), b")"].concat()));
        parts.join(&b' ')
    }
}

/// Joins selectors that were split into several arguments.
fn merge_selectors<R: AsRef<[u8]>>(rules: &[R]) -> Result<Vec<Vec<u8>>, SetUserError> {
    let mut merged = Vec::with_capacity(rules.len());
    let mut open: Option<(usize, Vec<u8>)> = None;
    for (index, rule) in rules.iter().map(AsRef::as_ref).enumerate() {
        match &mut open {
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    merged.extend(open.take().map(|(_, selector)| selector));
                }
            }
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => {
                open = Some((index, rule.to_vec()));
            }
            None => merged.push(rule.to_vec()),
        }
    }
    match open {
        Some((index, _)) => Err(SetUserError::Parenthesis(to_string_lossy(rules[index].as_ref()))),
        None => Ok(merged),
    }
}

/// Checks that a username is not too long and contains no whitespace or NUL.
pub(super) fn check_name(name: &[u8]) -> Result<(), SetUserError> {
    match name {
        _ if name.len() > super::error::MAX_USERNAME_LENGTH => Err(SetUserError::LongName),
        _ if super::selector::has_spaces(name) => Err(SetUserError::Name),
        _ => Ok(()),
    }
}

pub(super) fn to_string_lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
