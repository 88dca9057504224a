//! The parameters of routes, each with a value to try it with.

use super::list_parameters::MAX_LIMIT;
use super::route::{Action, Example, Kind, Parameter, Place};

pub(super) const R: Parameter = Parameter {
    name: "r",
    place: Place::Query,
    kind: Kind::Quorum,
    example: Example::Value("one"),
    about: "How many replicas a read needs; a write without context asks as many, a majority at least, what it supersedes",
};

pub(super) const W: Parameter = Parameter {
    name: "w",
    place: Place::Query,
    kind: Kind::Quorum,
    example: Example::Value("all"),
    about: "On how many disks a write must be",
};

pub(super) const SLOPPY: Parameter = Parameter {
    name: "sloppy",
    place: Place::Query,
    kind: Kind::Truth,
    example: Example::Value("false"),
    about: "May other nodes stand in for replicas that cannot be reached?",
};

pub(super) const TIMEOUT: Parameter = Parameter {
    name: "timeout",
    place: Place::Query,
    kind: Kind::Duration,
    example: Example::Value("2s"),
    about: "Longest wait, 1 ms to 60 s; a bare number is milliseconds",
};

pub(super) const EXPLAIN: Parameter = Parameter {
    name: "explain",
    place: Place::Query,
    kind: Kind::OneOf(&["0", "1"]),
    example: Example::Value("1"),
    about: "1: the header `Dunlin-Explain` says which replicas were asked, when they answered and what",
};

pub(super) const TTL: Parameter = Parameter {
    name: "ttl",
    place: Place::Query,
    kind: Kind::Duration,
    example: Example::Value("10m"),
    about: "Time to live, 1 ms to 100 years; a bare number is seconds",
};

pub(super) const SIBLING: Parameter = Parameter {
    name: "sibling",
    place: Place::Query,
    kind: Kind::Text,
    example: Example::Answered { by: Action::GetValue, status: 409, at: "$response.body#/siblings/0/id" },
    about: "The id of one sibling: only that value; not together with `resolve`",
};

pub(super) const RESOLVE: Parameter = Parameter {
    name: "resolve",
    place: Place::Query,
    kind: Kind::OneOf(&["newest"]),
    example: Example::Value("newest"),
    about: "With several siblings, the newest by the writers' clocks",
};

pub(super) const PREFIX: Parameter = Parameter {
    name: "prefix",
    place: Place::Query,
    kind: Kind::Text,
    example: Example::Value("greet"),
    about: "What the keys begin with: percent-encoded bytes, at most 1024",
};

pub(super) const START: Parameter = Parameter {
    name: "start",
    place: Place::Query,
    kind: Kind::Text,
    example: Example::Value("greeting"),
    about: "The lowest key wanted, itself included; not together with `cursor`",
};

pub(super) const CURSOR: Parameter = Parameter {
    name: "cursor",
    place: Place::Query,
    kind: Kind::Text,
    example: Example::Answered { by: Action::ListKeys, status: 200, at: "$response.body#/next" },
    about: "The `next` of an answer with the same prefix",
};

pub(super) const LIMIT: Parameter = Parameter {
    name: "limit",
    place: Place::Query,
    kind: Kind::Number(1, MAX_LIMIT),
    example: Example::Value("10"),
    about: "Most items of the answer; a node may be set to allow more",
};

pub(super) const VALUES: Parameter = Parameter {
    name: "values",
    place: Place::Query,
    kind: Kind::Truth,
    example: Example::Value("true"),
    about: "Values and contexts, too?",
};

pub(super) const CONTEXT: Parameter = Parameter {
    name: "Dunlin-Context",
    place: Place::Header,
    kind: Kind::Text,
    example: Example::Answered { by: Action::GetValue, status: 200, at: "$response.header.Dunlin-Context" },
    about: "What the client has seen: exactly this is superseded",
};

pub(super) const IF_MATCH: Parameter = Parameter {
    name: "If-Match",
    place: Place::Header,
    kind: Kind::Text,
    example: Example::Value("*"),
    about: "Only if the key is still as this entity tag says; `*`: only if it has a value",
};

pub(super) const IF_NONE_MATCH: Parameter = Parameter {
    name: "If-None-Match",
    place: Place::Header,
    kind: Kind::Text,
    example: Example::Value("*"),
    about: "`*`: only if the key has no value; of a read, an entity tag: only if it has changed",
};

pub(super) const TTL_HEADER: Parameter = Parameter {
    name: "Dunlin-TTL",
    place: Place::Header,
    kind: Kind::Duration,
    example: Example::Value("600"),
    about: "As `ttl`, not together with it",
};

pub(super) const METADATA: Parameter = Parameter {
    name: "Dunlin-Meta-*",
    place: Place::Header,
    kind: Kind::Text,
    example: Example::Value("red"),
    about: "`*` stands for any name: such headers are kept with the value and come back with it, 4096 bytes of names and \
            values at most",
};
