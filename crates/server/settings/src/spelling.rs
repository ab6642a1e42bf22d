//! Finds the name that a user may have misspelled.

/// Maximum number of edits between a name and its misspelling.
const MAX_EDITS: usize = 2;

/// The closest name, if it is close enough.
pub fn closest<'a>(written: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let written = written.to_ascii_lowercase().replace('_', "-");
    // In a short word, two edits can result in any other word.
    let most = MAX_EDITS.min(written.chars().count() / 3);
    names
        .map(|name| (strsim::osa_distance(&written, name), name))
        .filter(|(edits, _)| *edits <= most)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slips_of_the_finger_are_forgiven() {
        let names = ["maxclients", "port", "tls-port", "dir"];
        for (written, meant) in [
            ("maxclient", Some("maxclients")),
            ("max-clients", Some("maxclients")),
            ("MAXCLIENTS", Some("maxclients")),
            ("maxcleints", Some("maxclients")),
            ("prot", Some("port")),
            ("tls_port", Some("tls-port")),
            ("di", None),
            ("x", None),
            ("", None),
            ("something-else", None),
        ] {
            assert_eq!(closest(written, names.into_iter()), meant, "{written}");
        }
    }
}
