//! Commands for Bloom filters, which are probabilistic sets that cannot list their items and may
//! report false positives.

mod items;
mod options;
mod whole;

use aryavarth_acl::spec::CommandProperties;
use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_keyspace::error::CommandError;

use crate::definition::{Command, Handler};

const NOT_FOUND: CommandError = CommandError::text("ERR not found");
const TOO_LARGE: CommandError = CommandError::limit(
    "ERR could not create filter: it has at most 511 MiB; lower the capacity, or raise the error rate",
);

const ITEM: Argument = arg::string("item");
const EXPANSION: Argument = arg::integer("expansion").token("EXPANSION").optional();
const NONSCALING: Argument = arg::token("nonscaling", "NONSCALING").optional();
const FIGURES: &[Argument] = &[
    arg::token("capacity", "CAPACITY"),
    arg::token("size", "SIZE"),
    arg::token("filters", "FILTERS"),
    arg::token("items", "ITEMS"),
    arg::token("expansion", "EXPANSION"),
];
const PER_ITEM: &str = "O(layers * hashes) for each item, whatever the size of the filter";
const PER_LAYER: &str = "O(layers)";
const PER_BYTE: &str = "O(bytes of the piece)";

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("bf.reserve", whole::reserve)
        .property(CommandProperties::REPLICATES_AS_MODULE)
        .arity(-4)
        .flags("write denyoom")
        .key(1, "RW insert")
        .docs("Sets up an empty filter for a number of items and an error rate", "1.0.0", "O(1)")
        .arguments(&[
            arg::KEY,
            arg::double("error_rate"),
            arg::integer("capacity"),
            EXPANSION,
            NONSCALING,
        ]),
    adding("bf.add", items::add)
        .arity(3)
        .docs("Records an item in a filter, and replies whether it seemed new", "1.0.0", PER_ITEM)
        .arguments(&[arg::KEY, ITEM]),
    adding("bf.madd", items::madd)
        .arity(-3)
        .docs(
            "Records items in a filter, and replies for each whether it seemed new",
            "1.0.0",
            PER_ITEM,
        )
        .arguments(&[arg::KEY, ITEM.multiple()]),
    adding("bf.insert", items::insert)
        .arity(-4)
        .docs("As BF.MADD, with options for the case that the key is missing", "1.0.0", PER_ITEM)
        .arguments(&[
            arg::KEY,
            arg::integer("capacity").token("CAPACITY").optional(),
            arg::double("error").token("ERROR").optional(),
            EXPANSION,
            arg::token("nocreate", "NOCREATE").optional(),
            NONSCALING,
            arg::token("items", "ITEMS"),
            ITEM.multiple(),
        ]),
    reading("bf.exists", items::exists)
        .arity(3)
        .docs("Replies whether a filter may have recorded an item", "1.0.0", PER_ITEM)
        .arguments(&[arg::KEY, ITEM]),
    reading("bf.mexists", items::mexists)
        .arity(-3)
        .docs("Replies for each item whether a filter may have recorded it", "1.0.0", PER_ITEM)
        .arguments(&[arg::KEY, ITEM.multiple()]),
    reading("bf.card", whole::card)
        .arity(2)
        .docs("Counts the items that seemed new to a filter", "2.4.4", PER_LAYER)
        .arguments(&[arg::KEY]),
    reading("bf.info", whole::info)
        .arity(-2)
        .docs("Shows how large and how full a filter is, and how it grows", "1.0.0", PER_LAYER)
        .arguments(&[arg::KEY, arg::one_of("single_value", FIGURES).optional()]),
    Command::new("bf.scandump", whole::scandump)
        .arity(3)
        .flags("readonly")
        .key(1, "RO access")
        .docs("Reads the next piece of a filter, for BF.LOADCHUNK", "1.0.0", PER_BYTE)
        .arguments(&[arg::KEY, arg::integer("iterator")]),
    Command::new("bf.loadchunk", whole::loadchunk)
        .property(CommandProperties::REPLICATES_AS_MODULE)
        .arity(4)
        .flags("write denyoom")
        .key(1, "RW update")
        .docs("Writes a piece of a filter that BF.SCANDUMP has read", "1.0.0", PER_BYTE)
        .arguments(&[arg::KEY, arg::integer("iterator"), arg::string("data")]),
];

const fn adding(name: &'static str, run: Handler) -> Command {
    Command::new(name, run)
        .property(CommandProperties::REPLICATES_AS_MODULE)
        .flags("write denyoom")
        .key(1, "RW access update")
}

const fn reading(name: &'static str, run: Handler) -> Command {
    Command::new(name, run).flags("readonly fast").key(1, "RO access")
}
