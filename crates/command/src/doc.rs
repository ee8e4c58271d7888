//! The data for `COMMAND DOCS`: a command's description and the grammar of its arguments. Only `complexity` affects
//! behaviour, through `CommandSpec::grows`.

use bitflags::bitflags;

/// The documentation of one command.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// A one-sentence description. The text is not Redis'.
    pub summary: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// The time complexity, such as `O(N)`, with the meaning of N.
    pub complexity: &'static str,
    /// The Redis version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// The deliberate difference from Redis, in a sentence; empty if there is none.
    pub differs: &'static str,
    /// Whether the command is for internal use (`syscmd`).
    pub system: bool,
    /// The grammar of its arguments.
    pub args: &'static [Arg],
}

impl Docs {
    /// Documentation with all fields empty.
    pub const EMPTY: Docs = Docs {
        summary: "",
        since: "",
        complexity: "",
        deprecated: None,
        differs: "",
        system: false,
        args: &[],
    };
}

/// The `differs` text of unsupported commands, whose job is done by the cluster itself or by a separate program.
pub(crate) const ELSEWHERE: &str = "Not supported. The error says what to use instead.";

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    /// A key, with the index of its key specification in the command's row.
    Key(u8),
    Pattern,
    /// A key pattern, with the index of its key specification in the command's row.
    KeyPattern(u8),
    UnixTime,
    /// A keyword without a value.
    PureToken,
    /// Exactly one of the parts.
    OneOf,
    /// All of the parts, in order.
    Block,
}

impl ArgKind {
    /// The type's name in `COMMAND DOCS`.
    pub const fn redis(self) -> &'static str {
        match self {
            ArgKind::String => "string",
            ArgKind::Integer => "integer",
            ArgKind::Double => "double",
            ArgKind::Key(_) => "key",
            ArgKind::Pattern | ArgKind::KeyPattern(_) => "pattern",
            ArgKind::UnixTime => "unix-time",
            ArgKind::PureToken => "pure-token",
            ArgKind::OneOf => "oneof",
            ArgKind::Block => "block",
        }
    }
}

bitflags! {
    /// How often an argument may occur.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct ArgFlags: u8 {
        /// The argument may be omitted.
        const OPTIONAL = 1 << 0;
        /// The argument may be repeated.
        const MULTIPLE = 1 << 1;
        /// The token is repeated with each occurrence.
        const MULTIPLE_TOKEN = 1 << 2;
    }
}

impl ArgFlags {
    /// The names as `COMMAND DOCS` prints them.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        let named = [
            (ArgFlags::OPTIONAL, "optional"),
            (ArgFlags::MULTIPLE, "multiple"),
            (ArgFlags::MULTIPLE_TOKEN, "multiple_token"),
        ];
        named.into_iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| name)
    }
}

/// One argument, or a group of them.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    pub name: &'static str,
    pub kind: ArgKind,
    /// The keyword that precedes the argument.
    pub token: Option<&'static str>,
    /// The Redis version that introduced the argument, if it is newer than the command.
    pub since: Option<&'static str>,
    /// The Redis version that deprecated the argument.
    pub deprecated_since: Option<&'static str>,
    pub flags: ArgFlags,
    /// The nested arguments of a [`ArgKind::OneOf`] or [`ArgKind::Block`].
    pub parts: &'static [Arg],
}

impl Arg {
    const fn new(name: &'static str, kind: ArgKind) -> Arg {
        let flags = ArgFlags::empty();
        Arg { name, kind, token: None, since: None, deprecated_since: None, flags, parts: &[] }
    }

    /// A string.
    pub const fn string(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::String)
    }

    /// A 64-bit integer.
    pub const fn integer(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Integer)
    }

    /// A float.
    pub const fn double(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Double)
    }

    /// A glob pattern.
    pub const fn pattern(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Pattern)
    }

    /// A key pattern that belongs to the key specification at index `spec`.
    pub const fn key_pattern(name: &'static str, spec: u8) -> Arg {
        Arg::new(name, ArgKind::KeyPattern(spec))
    }

    /// A Unix time in seconds or milliseconds.
    pub const fn unix_time(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::UnixTime)
    }

    /// A key that belongs to the key specification at index `spec`.
    pub const fn key(name: &'static str, spec: u8) -> Arg {
        Arg::new(name, ArgKind::Key(spec))
    }

    /// A keyword without a value.
    pub const fn word(name: &'static str, token: &'static str) -> Arg {
        Arg::new(name, ArgKind::PureToken).token(token)
    }

    /// Exactly one of `parts`.
    pub const fn one_of(name: &'static str, parts: &'static [Arg]) -> Arg {
        let mut arg = Arg::new(name, ArgKind::OneOf);
        arg.parts = parts;
        arg
    }

    /// All of `parts`, in order.
    pub const fn block(name: &'static str, parts: &'static [Arg]) -> Arg {
        let mut arg = Arg::new(name, ArgKind::Block);
        arg.parts = parts;
        arg
    }

    /// Sets the keyword that precedes the argument.
    pub const fn token(mut self, token: &'static str) -> Arg {
        self.token = Some(token);
        self
    }

    /// Sets the Redis version that introduced the argument, if it is newer than the command.
    pub const fn since(mut self, version: &'static str) -> Arg {
        self.since = Some(version);
        self
    }

    /// Sets the Redis version that deprecated the argument.
    pub const fn deprecated(mut self, version: &'static str) -> Arg {
        self.deprecated_since = Some(version);
        self
    }

    /// Marks the argument as optional.
    pub const fn optional(mut self) -> Arg {
        self.flags = self.flags.union(ArgFlags::OPTIONAL);
        self
    }

    /// Marks the argument as repeatable.
    pub const fn multiple(mut self) -> Arg {
        self.flags = self.flags.union(ArgFlags::MULTIPLE);
        self
    }

    /// Marks the token as repeated with each occurrence.
    pub const fn multiple_token(mut self) -> Arg {
        self.flags = self.flags.union(ArgFlags::MULTIPLE_TOKEN);
        self
    }
}
