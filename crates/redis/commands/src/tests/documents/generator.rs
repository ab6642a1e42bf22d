//! Generates random JSON documents, and random commands whose paths usually exist in them.

use aryavarth_jsonpath::{Value, parse, to_text};

const SCALARS: &[&str] =
    &["0", "1", "-7", "0.0", "-0.0", "1e20", "true", "null", "\"\"", "\"x\"", "[]", "{}"];
const LETTERS: &[&str] = &["abc", "é", ",", "]", "}", ":", "\\\"", "\\\\", "\\n", "\\u0001", "'"];
const STEPS: &[&str] = &[
    ".*",
    "..m1",
    "..*",
    "[1:4]",
    "[-9::2]",
    "[5:2]",
    "[0,0,-1]",
    "['m2','m0','m2','m1']",
    "[?(@>0)]",
    "[?(@!=1)]",
    "[?(@.m0==$.m1)]",
    "[?(@!=$[0])]",
    ".new",
    ".m3",
    "[9999]",
    "[-9999]",
];

pub struct RandomJsonGenerator(pub fastrand::Rng);

impl RandomJsonGenerator {
    /// Generates a random JSON value of roughly `length` bytes.
    pub fn random_value(&mut self, length: usize) -> String {
        if length < 12 {
            return self.pick(SCALARS).to_owned();
        }
        let count = self.pick(&[1, 3, 8, 9, 30, 600]).min(length / 6);
        let mut numbers: Vec<_> = (0..count).collect();
        self.0.shuffle(&mut numbers);
        let kind = self.0.u8(..7);
        if kind == 0 {
            return format!(
                "\"{}\"",
                (0..length / 2).map(|_| self.pick(LETTERS)).collect::<String>()
            );
        }
        let children = numbers.into_iter().map(|number| {
            let share = self.0.usize(length / 2..length * 3 / 2) / count;
            let value = self.random_value(share);
            let odd = if self.0.u8(..20) == 0 { self.pick(LETTERS) } else { "" };
            if kind < 4 { value } else { format!("\"m{number}{odd}\":{value}") }
        });
        let children = children.collect::<Vec<_>>().join(",");
        if kind < 4 { format!("[{children}]") } else { format!("{{{children}}}") }
    }

    /// Generates a random command for `document`, omitting its first key argument. Any further key
    /// appears as the placeholder `KEY`.
    pub fn random_command(&mut self, document: &str) -> Vec<String> {
        let root = parse(document.as_bytes()).unwrap();
        let (path, target) = self.path(&root);
        let forms = match target {
            _ if self.0.bool() => {
                "SET value|SET value NX|SET value XX|MSET value KEY path value|DEL|DEL|GET|\
                 GET path path|MGET|TYPE|RESP|CLEAR|MERGE patch|NUMINCRBY 1|TOGGLE|STRLEN|\
                 ARRLEN|OBJLEN|ARRPOP|ARRINSERT index 1|STRAPPEND \"y\""
            }
            Value::Array(_) => {
                "ARRAPPEND value value|ARRINSERT index value|ARRPOP index|ARRTRIM index index|\
                 ARRINDEX 1 index|ARRLEN"
            }
            Value::Object(_) => "MERGE patch|MERGE patch|SET patch|OBJKEYS|OBJLEN",
            Value::String(_) => "STRAPPEND value|STRAPPEND \"é\\u0002,\"|STRLEN",
            _ => "NUMMULTBY -1.0|NUMINCRBY 1|TOGGLE|SET value",
        };
        let mut form = self.pick(&forms.split('|').collect::<Vec<_>>()).split(' ');
        let mut words = vec![format!("JSON.{}", form.next().unwrap()), path];
        words.extend(form.map(|word| match word {
            "value" => self.operand(),
            "patch" => self.patch(target),
            "path" => self.path(&root).0,
            "index" => self.pick(&[0, 1, 3, -1, -2, -3, 9, 30, -30, 200, -9999]).to_string(),
            word => word.to_owned(),
        }));
        words
    }

    fn operand(&mut self) -> String {
        let length = self.pick(&[0, 0, 0, 40, 300, 390, 1500]);
        self.random_value(length)
    }

    fn patch(&mut self, target: &Value) -> String {
        let Some(members) = target.as_object().filter(|_| self.0.u8(..8) > 0) else {
            return if self.0.bool() { "null".to_owned() } else { self.operand() };
        };
        let mut patch = Vec::new();
        for _ in 0..self.pick(&[1, 2, 3, 40]).min(2 * members.len()) {
            let (name, member) = self.0.choice(members).unwrap();
            patch.push(format!("{}:{}", to_text(&name.as_str().into()), self.patch(member)));
        }
        patch.extend(self.0.bool().then(|| format!("\"n{}\":1", self.0.u8(..))));
        format!("{{{}}}", patch.join(","))
    }

    fn path<'v>(&mut self, mut value: &'v Value) -> (String, &'v Value) {
        let mut path = self.pick(&["$", "$", "."]).to_owned();
        for _ in 0..self.pick(&[0, 1, 1, 1, 1, 2, 2, 2, 3, 3, 5]) {
            match value {
                _ if self.0.u8(..10) == 0 => path += self.pick(STEPS),
                Value::Array(items) if !items.is_empty() => {
                    let at = self.0.usize(..items.len());
                    path += &format!("[{}]", at as i64 - self.pick(&[0, items.len() as i64]));
                    value = &items[at];
                }
                Value::Object(members) if !members.is_empty() => {
                    let (name, member) = self.0.choice(members).unwrap();
                    path += &format!("[{}]", to_text(&name.as_str().into()));
                    value = member;
                }
                _ => {}
            }
        }
        (path, value)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.usize(..choices.len())]
    }
}
