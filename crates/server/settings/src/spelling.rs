//! Suggests corrections for misspelled setting names.

/// Maximum edit distance between a misspelling and a suggested name.
const MAX_EDITS: usize = 2;

/// Returns the name that is most similar to `input`, if any is close enough.
pub fn closest_match<'a>(input: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let input = input.to_ascii_lowercase().replace('_', "-");
    // Allow fewer edits for short names, where two edits could produce almost any other name.
    let most = MAX_EDITS.min(input.chars().count() / 3);
    names
        .map(|name| (strsim::osa_distance(&input, name), name))
        .filter(|(edits, _)| *edits <= most)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_get_a_suggestion() {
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
            assert_eq!(closest_match(written, names.into_iter()), meant, "{written}");
        }
    }
}
