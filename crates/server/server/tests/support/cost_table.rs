//! Parses the table of command costs, `bench/costs.txt`, and runs its rows. The format is described
//! in that file.

use std::hash::{DefaultHasher, Hasher};

use aryavarth_testkit::{Connection, encode_request};

pub const TABLE: &str = include_str!("../../../../../bench/costs.txt");
/// Maximum number of bytes that a small update may write or replicate, on average.
pub const MAX_BYTES: u64 = 1024;
/// Number of operations to run before measuring, because the first updates of a value may copy or
/// split it.
const WARM_UP: usize = 34;
/// Number of elements added by each command when a `fill` line is expanded.
const FILLED_AT_ONCE: usize = 500;
/// Approximate size in bytes of one element of the `items` array in a generated JSON document.
const ITEM_BYTES: usize = 100;

#[derive(Default)]
pub struct CostSection {
    pub name: &'static str,
    pub sizes: Vec<usize>,
    /// The lines of the cost table that populate the value. Each is a pair of the line's keyword
    /// (`fill` or `each`) and its command template.
    fills: Vec<(&'static str, &'static str)>,
    /// The operations to measure, each consisting of one or more command templates.
    pub rows: Vec<Vec<&'static str>>,
}

pub fn sections() -> Vec<CostSection> {
    let mut all: Vec<CostSection> = Vec::new();
    for (kind, rest) in TABLE.lines().filter_map(|line| line.split_once(' ')) {
        match kind {
            "type" => {
                let (name, sizes) = rest.split_once(' ').unwrap();
                let sizes = sizes.split(' ').map_while(|size| size.parse().ok()).collect();
                all.push(CostSection { name, sizes, ..CostSection::default() });
            }
            "fill" | "each" => all.last_mut().unwrap().fills.push((kind, rest)),
            "row" | "linear" => all.last_mut().unwrap().rows.push(rest.split(" ; ").collect()),
            "#" | "omit" => {}
            _ => panic!("unknown line: {kind} {rest}"),
        }
    }
    all
}

/// A value on the server that is used to measure the cost of updates. This also holds the state
/// needed to expand the placeholders in the measured commands.
pub struct MeasuredValue {
    key: String,
    size: usize,
    index: usize,
    operations: usize,
    random: DefaultHasher,
}

impl MeasuredValue {
    /// Creates a value of the given size under a new key, and warms it up by running `row`
    /// repeatedly.
    pub fn new(
        client: &mut Connection,
        section: &CostSection,
        size: usize,
        row: &[&str],
    ) -> MeasuredValue {
        let key = format!("key:{}", client.query(&["INCR", "keys"]).unwrap().as_u64().unwrap());
        let random = DefaultHasher::new();
        let mut subject = MeasuredValue { key, size, index: 0, operations: 0, random };
        for (kind, command) in &section.fills {
            let lines = subject.fill_commands(kind, command);
            lines.chunks(FILLED_AT_ONCE).for_each(|lines| execute(client, lines));
        }
        for _ in 0..WARM_UP {
            execute(client, &subject.next_operation(row));
        }
        subject
    }

    pub fn next_operation(&mut self, row: &[&str]) -> Vec<String> {
        self.operations += 1;
        self.index = self.draw() as usize % self.size;
        row.iter().map(|command| self.expand(command)).collect()
    }

    fn fill_commands(&mut self, kind: &str, command: &str) -> Vec<String> {
        match command.split_once(" ... ") {
            Some((start, element)) => {
                let start = self.expand(start);
                let elements = self.for_each_element(element);
                let parts = elements.chunks(FILLED_AT_ONCE);
                parts.map(|part| format!("{start} {}", part.join(" "))).collect()
            }
            None if kind == "each" => self.for_each_element(command),
            None => vec![self.expand(command)],
        }
    }

    fn for_each_element(&mut self, template: &str) -> Vec<String> {
        let expanded = (0..self.size).map(|index| {
            self.index = index;
            self.expand(template)
        });
        expanded.collect()
    }

    fn expand(&mut self, template: &str) -> String {
        let mut parts = template.split('<');
        let mut line = parts.next().unwrap().to_owned();
        for part in parts {
            let (name, rest) = part.split_once('>').unwrap();
            line.extend([self.placeholder(name).as_str(), rest]);
        }
        line
    }

    fn placeholder(&mut self, name: &str) -> String {
        match name {
            "key" => self.key.clone(),
            "other" => format!("{}:other", self.key),
            "size" => self.size.to_string(),
            "last" => (self.size - 1).to_string(),
            "i" => self.index.to_string(),
            "member" => format!("member:{:08}", self.index),
            "item" => (self.index / ITEM_BYTES).to_string(),
            "n" => (1_000_000 + self.operations).to_string(),
            "random" => (100_000 + self.draw() % 900_000).to_string(),
            "text" => format!("{:016x}{:08x}", self.draw(), self.draw() >> 32),
            "string" => self.expand(&"<text>".repeat(self.size / 24 + 1))[..self.size].to_owned(),
            "document" => {
                let item = r#"{"name":"<text><text>","price":<random>,"sold":true,"tags":[1,2]}"#;
                let items = self.expand(&vec![item; self.size / ITEM_BYTES].join(","));
                format!(r#"{{"count":0,"items":[{items}]}}"#)
            }
            _ => panic!("unknown placeholder <{name}>"),
        }
    }

    fn draw(&mut self) -> u64 {
        self.random.write_u8(0);
        self.random.finish()
    }
}

/// Sends the commands as one pipeline and asserts that all of them succeed.
pub fn execute(client: &mut Connection, lines: &[String]) {
    let encode = |line: &String| encode_request(&line.split(' ').collect::<Vec<_>>());
    let requests = lines.iter().map(encode).collect::<Vec<_>>().concat();
    for (line, reply) in lines.iter().zip(client.send_and_receive(&requests, lines.len())) {
        assert!(!reply.has_error(), "{line:.200}: {reply:?}");
    }
}
