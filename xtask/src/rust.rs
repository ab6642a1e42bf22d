//! Splits a Rust file into code, comments, strings and test items. It assumes that the file is
//! formatted with rustfmt.

#[derive(Default)]
pub struct Line {
    pub number: usize,
    /// The line without its comment and without the contents of string and character literals.
    pub code: String,
    pub comment: String,
    /// The contents of the string literals, or the parts of them, on this line.
    pub strings: Vec<String>,
    /// Whether the line belongs to an item with `#[cfg(test)]`.
    pub is_test: bool,
}

/// The kind of string literal that the scanner is currently inside.
#[derive(Clone, Copy)]
enum Open {
    Plain,
    Raw { hashes: usize },
}

pub fn lines(text: &str) -> Vec<Line> {
    let mut open = None;
    let lines = text.lines().zip(1..).map(|(text, number)| split(text, number, &mut open));
    let mut lines: Vec<Line> = lines.collect();
    mark_tests(&mut lines);
    lines
}

fn split(mut rest: &str, number: usize, open: &mut Option<Open>) -> Line {
    let mut line = Line { number, ..Line::default() };
    while !rest.is_empty() {
        if let Some(string) = *open {
            let Some((content, after)) = close(string, rest) else {
                line.strings.push(rest.to_owned());
                break;
            };
            line.strings.push(content.to_owned());
            line.code.push('"');
            (*open, rest) = (None, after);
            continue;
        }
        let code;
        (code, rest) = rest.split_at(plain_length(rest.as_bytes()));
        line.code.push_str(code);
        if rest.is_empty() || rest.starts_with("//") {
            line.comment = rest.to_owned();
            break;
        }
        if rest.starts_with('"') {
            let prefix = code.trim_end_matches('#');
            let hashes = code.len() - prefix.len();
            *open = Some(if prefix.ends_with('r') { Open::Raw { hashes } } else { Open::Plain });
        }
        line.code.push_str(&rest[..1]);
        rest = after_character(rest).unwrap_or(&rest[1..]);
    }
    line
}

/// Returns the number of bytes before the first quote or slash. This is a manual loop because
/// `str::find` is slow in unoptimised builds.
fn plain_length(text: &[u8]) -> usize {
    let mut length = 0;
    while length < text.len() && !matches!(text[length], b'"' | b'\'' | b'/') {
        length += 1;
    }
    length
}

/// Splits `text` at the end of the open string literal, returning the rest of its contents and the
/// text after it. Returns `None` if the literal continues.
fn close(string: Open, text: &str) -> Option<(&str, &str)> {
    match string {
        Open::Raw { hashes } => text.split_once(&format!("\"{}", "#".repeat(hashes))),
        Open::Plain => {
            let mut is_escaped = false;
            text.split_once(|character| {
                let ends = character == '"' && !is_escaped;
                is_escaped = character == '\\' && !is_escaped;
                ends
            })
        }
    }
}

/// Returns the text after the character literal at the start of `text`, or `None` if there is none,
/// as with a lifetime.
fn after_character(text: &str) -> Option<&str> {
    let mut characters = text.strip_prefix('\'')?.chars();
    if characters.next()? != '\\' {
        return characters.as_str().strip_prefix('\'');
    }
    characters.next();
    Some(characters.as_str().split_once('\'')?.1)
}

/// Marks the lines of `#[cfg(test)]` items. An item extends to the first line that ends in `}`, `;`
/// or `,` with all brackets closed.
fn mark_tests(lines: &mut [Line]) {
    let mut is_test = false;
    let mut depth = 0;
    for line in lines {
        let code = line.code.trim();
        is_test |= code.starts_with("#[cfg(test") || code.starts_with("#[cfg(all(test");
        line.is_test = is_test;
        if is_test {
            depth += code.matches(['{', '(', '[']).count();
            depth = depth.saturating_sub(code.matches(['}', ')', ']']).count());
            is_test = depth > 0 || !code.ends_with(['}', ';', ',']);
        }
    }
}

pub fn is_identifier_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Splits code into identifiers and keywords, or prose into words.
pub fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it| !is_identifier_char(it)).filter(|word| !word.is_empty())
}

/// Returns the identifier at the start of `text`, or an empty string if there is none.
pub fn leading_identifier(text: &str) -> &str {
    text.split(|it| !is_identifier_char(it)).next().unwrap_or_default()
}

impl Line {
    /// Returns the name that follows a keyword such as `fn` on this line.
    pub fn declared_name(&self, keyword: &str) -> Option<&str> {
        let mut words = self.code.split(' ').skip_while(|word| *word != keyword);
        words.nth(1).map(leading_identifier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_slashes_in_literals_begin_nothing() {
        let line = &lines(r##"f::<'a>('"', '\'', "a//\"b\\", r#"c"\"#) / 2 // "d""##)[0];
        assert_eq!(line.code, r#"f::<'a>(', ', "", r#"") / 2 "#);
        assert_eq!(line.strings, [r#"a//\"b\\"#, r#"c"\"#]);
        assert_eq!(line.comment, r#"// "d""#);
    }

    #[test]
    fn code_after_an_item_for_tests_counts_again() {
        let text = "#[cfg(test)]\nmod a;\nuse b;\n#[cfg(test)]\nfn c() {\n\"\n}\n\";\n}\nuse d;";
        let product = lines(text).into_iter().filter(|line| !line.is_test);
        assert_eq!(product.map(|line| line.number).collect::<Vec<_>>(), [3, 10]);
    }
}
