//! Commands for JSON documents. Each command parses only the part of a document that it needs, and
//! writes back what it has changed.

mod change;
mod document;
mod get;
mod inspect;
mod permission;
mod set;
mod view;

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_jsonpath::ArithmeticOperation::{Add, Multiply, Power};

use self::change::apply_arithmetic;
use crate::definition::{Command, Handler};
use crate::help;

const PATH: Argument = arg::string("path");
const VALUE: Argument = arg::string("value");
const INDEX: Argument = arg::integer("index");
const START: Argument = arg::integer("start");
const STOP: Argument = arg::integer("stop");
const NUMBER: Argument = arg::double("value");
const KEY_AND_PATH: &[Argument] = &[arg::KEY, PATH.optional()];
const ONE_PATH: &str = "O(N) for N bytes that the path covers";
const ALL_PATHS: &str = "O(N) for N bytes that the paths cover";

pub(crate) const COMMANDS: &[Command] =
    &[
        Command::new("json.set", set::set)
            .arity(-4)
            .flags("write denyoom")
            .key(1, "RW access update variable_flags")
            .dynamic_key_flags(permission::key_flags_for_update)
            .docs("Writes a document, or the values at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH, VALUE, arg::NX_OR_XX]),
        Command::new("json.mset", set::mset)
            .arity(-4)
            .flags("write denyoom")
            .keys_in_range(1, -1, 3, "RW access update variable_flags")
            .dynamic_key_flags(permission::key_flags_for_mset)
            .docs("Writes to several documents in one step", "2.6.0", ALL_PATHS)
            .arguments(&[arg::block("triplet", &[arg::KEY, PATH, VALUE]).multiple()]),
        Command::new("json.merge", set::merge)
            .arity(-4)
            .flags("write denyoom")
            .key(1, "RW access update variable_flags")
            .dynamic_key_flags(permission::key_flags_for_update)
            .docs("Patches the values at a path, as RFC 7396 says", "2.6.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH, VALUE]),
        Command::new("json.del", set::del)
            .only_removes()
            .arity(-2)
            .flags("write")
            .key(1, "RW access delete variable_flags")
            .dynamic_key_flags(permission::key_flags_for_delete)
            .docs("Removes a document, or the values at a path", "1.0.0", ONE_PATH)
            .arguments(KEY_AND_PATH),
        Command::new("json.forget", set::del)
            .only_removes()
            .arity(-2)
            .flags("write")
            .key(1, "RW access delete variable_flags")
            .dynamic_key_flags(permission::key_flags_for_delete)
            .docs("Another name for JSON.DEL", "1.0.0", ONE_PATH)
            .arguments(KEY_AND_PATH),
        Command::new("json.get", get::get)
            .arity(-2)
            .flags("readonly")
            .key(1, "RO access")
            .docs("Reads a document, or the values at paths, as text", "1.0.0", ONE_PATH)
            .arguments(&[
                arg::KEY,
                arg::string("indent").token("INDENT").optional(),
                arg::string("newline").token("NEWLINE").optional(),
                arg::string("space").token("SPACE").optional(),
                PATH.optional().multiple(),
            ]),
        Command::new("json.mget", get::mget)
            .arity(-3)
            .flags("readonly")
            .keys_in_range(1, -2, 1, "RO access")
            .docs("Reads the values at one path of several documents", "1.0.0", ALL_PATHS)
            .arguments(&[arg::KEYS, PATH]),
        inspecting("json.type", inspect::json_type).docs(
            "Names the types of the values at a path",
            "1.0.0",
            ONE_PATH,
        ),
        inspecting("json.resp", inspect::resp).docs(
            "Reads the values at a path as nested replies",
            "1.0.0",
            ONE_PATH,
        ),
        changing("json.clear", change::clear)
            .only_removes()
            .arity(-2)
            .docs("Empties arrays and objects, and sets numbers to 0", "2.0.0", ONE_PATH)
            .arguments(KEY_AND_PATH),
        changing("json.toggle", change::toggle)
            .arity(3)
            .docs("Negates the booleans at a path", "2.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH]),
        computing("json.numincrby", |cx, args, reply| apply_arithmetic(cx, args, Add, reply)).docs(
            "Adds to the numbers at a path",
            "1.0.0",
            ONE_PATH,
        ),
        computing("json.nummultby", |cx, args, reply| apply_arithmetic(cx, args, Multiply, reply))
            .docs("Multiplies the numbers at a path", "1.0.0", ONE_PATH),
        computing("json.numpowby", |cx, args, reply| apply_arithmetic(cx, args, Power, reply))
            .docs("Raises the numbers at a path to a power", "1.0.0", ONE_PATH),
        growing("json.strappend", change::strappend)
            .arity(-3)
            .docs("Appends to the strings at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH.optional(), VALUE]),
        inspecting("json.strlen", inspect::strlen).docs(
            "Counts the bytes of the strings at a path",
            "1.0.0",
            ONE_PATH,
        ),
        growing("json.arrappend", change::arrappend)
            .arity(-4)
            .docs("Appends values to the arrays at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH, VALUE.multiple()]),
        growing("json.arrinsert", change::arrinsert)
            .arity(-5)
            .docs("Inserts values into the arrays at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH, INDEX, VALUE.multiple()]),
        changing("json.arrpop", change::arrpop)
            .only_removes()
            .arity(-2)
            .docs("Takes one element out of each array at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, arg::block("path", &[PATH, INDEX.optional()]).optional()]),
        changing("json.arrtrim", change::arrtrim)
            .only_removes()
            .arity(5)
            .docs("Keeps only a range of each array at a path", "1.0.0", ONE_PATH)
            .arguments(&[arg::KEY, PATH, START, STOP]),
        Command::new("json.arrindex", inspect::arrindex)
            .arity(-4)
            .flags("readonly")
            .key(1, "RO access")
            .docs("Finds a value in the arrays at a path", "1.0.0", ONE_PATH)
            .arguments(&[
                arg::KEY,
                PATH,
                VALUE,
                arg::block("range", &[START, STOP.optional()]).optional(),
            ]),
        inspecting("json.arrlen", inspect::arrlen).docs(
            "Counts the elements of the arrays at a path",
            "1.0.0",
            ONE_PATH,
        ),
        inspecting("json.objkeys", inspect::objkeys).docs(
            "Lists the names in the objects at a path",
            "1.0.0",
            ONE_PATH,
        ),
        inspecting("json.objlen", inspect::objlen).docs(
            "Counts the members of the objects at a path",
            "1.0.0",
            ONE_PATH,
        ),
        Command::container("json.debug", DEBUG).docs(
            "Measures documents",
            "1.0.0",
            "See each subcommand",
        ),
    ];

const DEBUG: &[Command] = &[
    Command::new("json.debug|help", |cx, _, reply| help::reply_with_help(cx.spec, DEBUG, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of JSON.DEBUG", "1.0.0", "O(1)"),
    Command::new("json.debug|memory", inspect::debug_memory)
        .arity(-3)
        .flags("readonly")
        .key(2, "RO access")
        .docs("Counts the stored bytes of the values at a path", "1.0.0", ONE_PATH)
        .arguments(KEY_AND_PATH),
];

const fn inspecting(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(-2).flags("readonly").key(1, "RO access").arguments(KEY_AND_PATH)
}

const fn computing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).arity(4).flags("write").key(1, "RW access update").arguments(&[
        arg::KEY,
        PATH,
        NUMBER,
    ])
}

const fn changing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).flags("write").key(1, "RW access update")
}

const fn growing(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).flags("write denyoom").key(1, "RW access update")
}
