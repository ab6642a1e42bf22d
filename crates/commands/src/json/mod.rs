//! JSON documents. Each is one record of text: a command with a path parses all of it, and a change
//! writes all of it.

mod change;
mod document;
mod get;
mod inspect;
mod set;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_json::Arithmetic::{Add, Multiply, Power};

use self::change::compute;
use crate::definition::Command;
use crate::help;

const KEY: Argument = arg::key("key", 0);
const PATH: Argument = arg::string("path");
const VALUE: Argument = arg::string("value");
const INDEX: Argument = arg::integer("index");
const START: Argument = arg::integer("start");
const STOP: Argument = arg::integer("stop");
const NUMBER: Argument = arg::double("value");
const KEY_AND_PATH: &[Argument] = &[KEY, PATH.optional()];
const CONDITIONS: &[Argument] = &[arg::token("nx", "NX"), arg::token("xx", "XX")];
const WHOLE: &str = "O(N) for N bytes of the document";
const ALL: &str = "O(N) for N bytes of all documents";

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("json.set", set::set)
        .arity(-4)
        .write()
        .denyoom()
        .key(1, "RW update")
        .docs("Writes a document, or the values at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, VALUE, arg::one_of("condition", CONDITIONS).optional()]),
    Command::new("json.mset", set::mset)
        .arity(-4)
        .write()
        .denyoom()
        .keys_in(1, -1, 3, "RW update")
        .docs("Writes to several documents in one step", "2.6.0", ALL)
        .arguments(&[arg::block("triplet", &[KEY, PATH, VALUE]).multiple()]),
    Command::new("json.merge", set::merge)
        .arity(-4)
        .write()
        .denyoom()
        .key(1, "RW update")
        .docs("Patches the values at a path, as RFC 7396 says", "2.6.0", WHOLE)
        .arguments(&[KEY, PATH, VALUE]),
    Command::new("json.del", set::del)
        .arity(-2)
        .write()
        .key(1, "RW delete")
        .docs("Removes a document, or the values at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.forget", set::del)
        .arity(-2)
        .write()
        .key(1, "RW delete")
        .docs("Another name for JSON.DEL", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.get", get::get)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Reads a document, or the values at paths, as text", "1.0.0", WHOLE)
        .arguments(&[
            KEY,
            arg::string("indent").token("INDENT").optional(),
            arg::string("newline").token("NEWLINE").optional(),
            arg::string("space").token("SPACE").optional(),
            PATH.optional().multiple(),
        ]),
    Command::new("json.mget", get::mget)
        .arity(-3)
        .readonly()
        .keys_in(1, -2, 1, "RO access")
        .docs("Reads the values at one path of several documents", "1.0.0", ALL)
        .arguments(&[KEY.multiple(), PATH]),
    Command::new("json.type", inspect::type_of)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Names the types of the values at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.resp", inspect::resp)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Reads the values at a path as nested replies", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.clear", change::clear)
        .arity(-2)
        .write()
        .key(1, "RW access update")
        .docs("Empties arrays and objects, and sets numbers to 0", "2.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.toggle", change::toggle)
        .arity(3)
        .write()
        .key(1, "RW access update")
        .docs("Negates the booleans at a path", "2.0.0", WHOLE)
        .arguments(&[KEY, PATH]),
    Command::new("json.numincrby", |cx, args, reply| compute(cx, args, Add, reply))
        .arity(4)
        .write()
        .key(1, "RW access update")
        .docs("Adds to the numbers at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, NUMBER]),
    Command::new("json.nummultby", |cx, args, reply| compute(cx, args, Multiply, reply))
        .arity(4)
        .write()
        .key(1, "RW access update")
        .docs("Multiplies the numbers at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, NUMBER]),
    Command::new("json.numpowby", |cx, args, reply| compute(cx, args, Power, reply))
        .arity(4)
        .write()
        .key(1, "RW access update")
        .docs("Raises the numbers at a path to a power", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, NUMBER]),
    Command::new("json.strappend", change::strappend)
        .arity(-3)
        .write()
        .denyoom()
        .key(1, "RW access update")
        .docs("Appends to the strings at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH.optional(), VALUE]),
    Command::new("json.strlen", inspect::strlen)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Counts the bytes of the strings at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.arrappend", change::arrappend)
        .arity(-4)
        .write()
        .denyoom()
        .key(1, "RW access update")
        .docs("Appends values to the arrays at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, VALUE.multiple()]),
    Command::new("json.arrinsert", change::arrinsert)
        .arity(-5)
        .write()
        .denyoom()
        .key(1, "RW access update")
        .docs("Inserts values into the arrays at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, INDEX, VALUE.multiple()]),
    Command::new("json.arrpop", change::arrpop)
        .arity(-2)
        .write()
        .key(1, "RW access update")
        .docs("Takes one element out of each array at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, arg::block("path", &[PATH, INDEX.optional()]).optional()]),
    Command::new("json.arrtrim", change::arrtrim)
        .arity(5)
        .write()
        .key(1, "RW access update")
        .docs("Keeps only a range of each array at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, START, STOP]),
    Command::new("json.arrindex", inspect::arrindex)
        .arity(-4)
        .readonly()
        .key(1, "RO access")
        .docs("Finds a value in the arrays at a path", "1.0.0", WHOLE)
        .arguments(&[KEY, PATH, VALUE, arg::block("range", &[START, STOP.optional()]).optional()]),
    Command::new("json.arrlen", inspect::arrlen)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Counts the elements of the arrays at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.objkeys", inspect::objkeys)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Lists the names in the objects at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::new("json.objlen", inspect::objlen)
        .arity(-2)
        .readonly()
        .key(1, "RO access")
        .docs("Counts the members of the objects at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
    Command::container("json.debug", DEBUG).docs(
        "Measures documents",
        "1.0.0",
        "See each subcommand",
    ),
];

const DEBUG: &[Command] = &[
    Command::new("json.debug|help", |cx, _, reply| help::show(cx.spec, DEBUG, reply))
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of JSON.DEBUG", "1.0.0", "O(1)"),
    Command::new("json.debug|memory", inspect::memory)
        .arity(-3)
        .readonly()
        .key(2, "RO access")
        .docs("Counts the stored bytes of the values at a path", "1.0.0", WHOLE)
        .arguments(KEY_AND_PATH),
];
