//! Model-based tests that run random commands on large collections and compare the replies with
//! simple in-memory models.
//!
//! A collection switches to the large representation once it reaches 4 KiB and Redis would no
//! longer use a compact encoding for it. Many collections in these tests therefore start with one
//! long element; they stay large after that element is removed. A string is stored in chunks if it
//! exceeds 64 KiB when part of it is modified.
//!
//! ```text
//!  models ─▶ commands and expected replies ─▶ sent singly, pipelined or in MULTI ─▶ compare
//!
//!  Occasionally, the server is restarted and all values are read back.
//! ```

mod bloom;
mod cold;
mod costs;
mod field_expiry;
mod import;
mod keys;
mod lists;
mod long_commands;
mod names;
mod sorted_sets;
mod step;
mod streams;
mod strings;

use std::time::Duration;

use aryavarth::KvStore;
use aryavarth_testkit::{
    Connection, Reply, TestServer, encode_request, eventually, quick_or_full, sample,
};
use aryavarth_topology::ELEMENTS;
use fastrand::Rng;

use self::step::{Model, ModelStep};
use crate::embedded::InProcessServer;

/// How long to wait for the background sweep to remove the elements of deleted collections. This is
/// longer than the interval between sweeps.
const SWEPT: Duration = Duration::from_millis(1500);

/// The test fixture: a server, a client connected to it, and models of the data it should contain.
struct Test {
    server: InProcessServer,
    client: Connection,
    models: Vec<Box<dyn Model>>,
}

impl Test {
    fn new(durability: &'static str) -> Test {
        Test::of(InProcessServer::start(TestServer::new().set("durability", durability)))
    }

    fn of(server: InProcessServer) -> Test {
        let client = server.client();
        let models: Vec<Box<dyn Model>> = vec![
            Box::new(lists::ListModel::default()),
            Box::new(names::HashModel::default()),
            Box::new(names::SetModel::default()),
            Box::new(sorted_sets::SortedSetModel::default()),
            Box::new(strings::StringModel::default()),
        ];
        Test { server, client, models }
    }

    fn stop(&mut self) {
        self.server.stop().unwrap();
    }

    fn start(&mut self) {
        self.server.restart();
        self.client = self.server.client();
    }

    /// Returns the total number of elements in all large collections. The server must be stopped.
    fn count_elements(&self) -> u64 {
        let store = KvStore::open(self.server.store_path()).unwrap();
        let elements = elements_in(&store);
        store.close().unwrap();
        elements
    }

    /// Waits until the server has swept the store down to `expected` elements, then stops the
    /// server.
    fn await_elements(&mut self, expected: u64) {
        eventually("removed elements leave the store", || {
            elements_in(self.server.server().data.store_for_tests()) == expected
        });
        self.stop();
        assert_eq!(self.count_elements(), expected);
    }

    /// Runs commands as one pipeline, and checks the replies.
    fn run(&mut self, steps: &[ModelStep], context: &str) {
        let requests: Vec<u8> =
            steps.iter().flat_map(|step| encode_request(&step.arguments())).collect();
        let replies = self.client.send_and_receive(&requests, steps.len());
        check(steps, &replies, context);
    }

    fn run_transaction(&mut self, steps: &[ModelStep], context: &str) {
        let word = |word: &str| encode_request(&[word.as_bytes().to_vec()]);
        let mut requests = word("MULTI");
        requests.extend(steps.iter().flat_map(|step| encode_request(&step.arguments())));
        requests.extend(word("EXEC"));
        let mut replies = self.client.send_and_receive(&requests, steps.len() + 2);
        let Some(Reply::Array(replies)) = replies.pop() else { panic!("{context}: no replies") };
        check(steps, &replies, context);
    }

    /// Generates a short sequence of random commands and applies them to the models.
    fn draw(&mut self, random: &mut Rng) -> Vec<ModelStep> {
        let length = if random.bool() { 1 } else { random.usize(1..40) };
        let step = |_| {
            let model = random.usize(..self.models.len());
            self.models[model].step(random)
        };
        (0..length).map(step).collect()
    }

    /// Reads all values from the server and compares them with the models.
    fn check_all(&mut self, context: &str) {
        let steps: Vec<ModelStep> = self.models.iter().flat_map(|model| model.read_all()).collect();
        self.run(&steps, context);
    }
}

fn check(steps: &[ModelStep], replies: &[Reply], context: &str) {
    assert_eq!(steps.len(), replies.len(), "{context}");
    for (number, (step, reply)) in steps.iter().zip(replies).enumerate() {
        if !step.expected.matches(reply) {
            let before: Vec<String> =
                steps[..number].iter().map(ModelStep::abbreviated_command).collect();
            let shown = step.abbreviated_command();
            let expected = &step.expected;
            panic!("{context}, after {before:#?}: {shown}\nnot {reply:?}, but {expected:?}");
        }
    }
}

fn run(durability: &'static str, seed: u64, rounds: usize) {
    let mut random = Rng::with_seed(seed);
    let mut test = Test::new(durability);
    for round in 0..rounds {
        let context = format!("{durability}, seed {seed}, round {round}");
        let steps = test.draw(&mut random);
        match random.u8(..3) {
            0 => test.run_transaction(&steps, &context),
            _ => test.run(&steps, &context),
        }
        if round % 100 == 99 {
            test.check_all(&context);
            test.stop();
            test.start();
            test.check_all(&format!("{context}, after a restart"));
        }
    }
    std::thread::sleep(SWEPT);
    test.check_all("after a sweep for deleted collections");
    remove_all(&mut test);
}

/// Removes all keys, and checks that the server also removes their elements.
fn remove_all(test: &mut Test) {
    let steps: Vec<ModelStep> = test.models.iter().flat_map(|model| model.remove_all()).collect();
    test.run(&steps, "at the end");
    test.await_elements(0);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn large_collections_behave_like_simple_models() {
    (0..3).for_each(|seed| run("os", seed, 600));
}

#[test]
fn uncommitted_changes_are_seen_and_committed() {
    sample(10..12, 2).for_each(|seed| run("always", seed, quick_or_full(100, 300)));
}

fn elements_in(store: &KvStore) -> u64 {
    let elements = store.keyspace(ELEMENTS.name, aryavarth::Keyspace::ordered()).unwrap();
    elements.with_ordered_view(|view| view.count_elements_before(&[u8::MAX])).unwrap()
}
