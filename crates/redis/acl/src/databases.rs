//! Restricts a selector to certain databases, using the Valkey 9.1 rules `alldbs`, `resetdbs` and
//! `db=0,2`.

use std::collections::BTreeSet;

use aryavarth_resp::Arguments;
use aryavarth_topology::Database;
use aryavarth_types::integer;

use super::error::RuleError;
use crate::spec::flags::{Categories, KeyFlags};
use crate::spec::{CommandSpec, SpecialCommand};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AllowedDatabases {
    All,
    Only(BTreeSet<i64>),
}

impl AllowedDatabases {
    /// Parses a database rule, or returns `None` if `rule` is not about databases.
    pub(super) fn from_rule(rule: &[u8]) -> Option<Result<AllowedDatabases, RuleError>> {
        match rule.to_ascii_lowercase().as_slice() {
            b"alldbs" => Some(Ok(AllowedDatabases::All)),
            b"resetdbs" => Some(Ok(AllowedDatabases::Only(BTreeSet::new()))),
            [b'd', b'b', b'=', list @ ..] => {
                let numbers = list.split(|byte| *byte == b',').map(parse_number);
                Some(numbers.collect::<Result<_, _>>().map(AllowedDatabases::Only))
            }
            _ => None,
        }
    }

    /// Returns whether every database that the request uses is allowed, given the client's
    /// `selected` database.
    pub(super) fn allows_request<A: Arguments + ?Sized>(
        &self,
        spec: &CommandSpec,
        arguments: &A,
        selected: Database,
    ) -> bool {
        let AllowedDatabases::Only(allowed) = self else { return true };
        let count = arguments.count();
        let allows_argument = |index: usize| {
            let number = (index < count).then(|| integer::parse_i64(arguments.argument(index)));
            number.flatten().is_some_and(|number| allowed.contains(&number))
        };
        let allows_selected = allowed.contains(&selected.0.into());
        match spec.special {
            SpecialCommand::Select => allows_argument(1),
            SpecialCommand::SwapDb => allows_argument(1) && allows_argument(2),
            SpecialCommand::Move => allows_selected && allows_argument(2),
            SpecialCommand::Copy => {
                let is_option =
                    |index: &usize| arguments.argument(*index).eq_ignore_ascii_case(b"DB");
                allows_selected && (3..count).filter(is_option).all(|at| allows_argument(at + 1))
            }
            SpecialCommand::FlushAll => false,
            _ => allows_selected || !uses_data(spec),
        }
    }

    pub(super) fn allows_database(&self, database: Database) -> bool {
        !matches!(self, AllowedDatabases::Only(allowed) if !allowed.contains(&database.0.into()))
    }

    pub(super) fn is_superset_of(&self, other: &AllowedDatabases) -> bool {
        match (self, other) {
            (AllowedDatabases::All, _) => true,
            (AllowedDatabases::Only(_), AllowedDatabases::All) => false,
            (AllowedDatabases::Only(own), AllowedDatabases::Only(other)) => own.is_superset(other),
        }
    }

    /// Formats the allowed databases as an ACL rule. Returns `None` if all are allowed, so that the
    /// user's definition stays readable by Redis.
    pub(super) fn describe(&self) -> Option<Vec<u8>> {
        let AllowedDatabases::Only(allowed) = self else { return None };
        if allowed.is_empty() {
            return Some(b"resetdbs".to_vec());
        }
        let numbers: Vec<String> = allowed.iter().map(i64::to_string).collect();
        Some(format!("db={}", numbers.join(",")).into_bytes())
    }
}

fn parse_number(text: &[u8]) -> Result<i64, RuleError> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
    let number = number.ok_or(RuleError::Syntax)?;
    (0..=i32::MAX.into()).contains(&number).then_some(number).ok_or(RuleError::Database)
}

fn uses_data(spec: &CommandSpec) -> bool {
    let categories = Categories::KEYSPACE.with(Categories::READ).with(Categories::WRITE);
    spec.categories.intersects(categories)
        || spec.key_specs.as_slice().iter().any(|keys| !keys.flags.contains(KeyFlags::NOT_KEY))
}
