//! The limits on input. They are far above real use, and input beyond them is refused before it can use much memory.

/// The maximum size of a configuration file, a PEM file or a join token.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// The maximum number of `[[unit]]` tables.
pub const UNITS_MAX: usize = 1000;
/// The maximum number of entries in the `binds` and `keep_local` of all units together.
pub const DIRECTORIES_MAX: usize = 1000;
/// The maximum depth of nested lists and tables, whether by headers, dotted keys or brackets.
pub const NESTING_MAX: usize = 80;
/// The maximum number of problems that one check of a configuration file reports.
pub const FINDINGS_MAX: usize = 200;
