//! Reads user-supplied input: text files, standard input, device lists and option values.
//!
//! All text passes through [`decode`] or [`Lines`], which accept byte order marks, UTF-16, any line ending
//! and Ctrl-Z, and enforce the size limit of a [`Kind`]. Errors never quote the input, because it may be a
//! secret.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

#[cfg(feature = "clap")]
pub mod args;
mod lines;
pub mod list;
mod output;
mod plural;
mod released;
mod text;
pub mod value;

pub use lines::{Lines, stdin_lines};
pub use output::{CappedErrors, escape, escape_lines, is_keyword_like};
#[doc(hidden)]
pub use plural::{count, count_with};
#[doc(hidden)]
pub use released::*;
pub use text::{Kind, ReadError, decode, first_line, first_line_of_stdin, read, read_bytes, read_or_stdin};
