//! Reads `bench/costs.txt`, which describes its format, and runs its rows.

use std::hash::{DefaultHasher, Hasher};

use aryavarth_testkit::{Connection, request};

pub const TABLE: &str = include_str!("../../../../../bench/costs.txt");
/// The bytes that a small change may cost, on average.
pub const MAX_BYTES: u64 = 1024;
/// Operations before a measurement: the first changes of a value may copy or divide it.
const WARM_UP: usize = 34;
/// Elements in one command of `fill`.
const FILLED_AT_ONCE: usize = 500;
/// Bytes of an element of `items` in a document.
const ITEM_BYTES: usize = 100;

#[derive(Default)]
pub struct Section {
    pub name: &'static str,
    pub sizes: Vec<usize>,
    /// The first word of each line, and its command.
    fills: Vec<(&'static str, &'static str)>,
    /// The commands of each operation.
    pub rows: Vec<Vec<&'static str>>,
}

pub fn sections() -> Vec<Section> {
    let mut all: Vec<Section> = Vec::new();
    for (kind, rest) in TABLE.lines().filter_map(|line| line.split_once(' ')) {
        match kind {
            "type" => {
                let (name, sizes) = rest.split_once(' ').unwrap();
                let sizes = sizes.split(' ').map_while(|size| size.parse().ok()).collect();
                all.push(Section { name, sizes, ..Section::default() });
            }
            "fill" | "each" => all.last_mut().unwrap().fills.push((kind, rest)),
            "row" | "linear" => all.last_mut().unwrap().rows.push(rest.split(" ; ").collect()),
            "#" | "omit" => {}
            _ => panic!("unknown line: {kind} {rest}"),
        }
    }
    all
}

/// A value in a server, and the state of the placeholders of its commands.
pub struct Subject {
    key: String,
    size: usize,
    index: usize,
    operations: usize,
    random: DefaultHasher,
}

impl Subject {
    /// Fills a new key, and warms it up with a row.
    pub fn new(client: &mut Connection, section: &Section, size: usize, row: &[&str]) -> Subject {
        let key = format!("key:{}", client.ask(&["INCR", "keys"]).unwrap().value().unwrap());
        let random = DefaultHasher::new();
        let mut subject = Subject { key, size, index: 0, operations: 0, random };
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

/// Sends commands as one pipeline. None may fail.
pub fn execute(client: &mut Connection, lines: &[String]) {
    let encode = |line: &String| request(&line.split(' ').collect::<Vec<_>>());
    let requests = lines.iter().map(encode).collect::<Vec<_>>().concat();
    for (line, reply) in lines.iter().zip(client.exchange(&requests, lines.len())) {
        assert!(!reply.has_error(), "{line:.200}: {reply:?}");
    }
}
