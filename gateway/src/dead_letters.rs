//! Dead letters tried again, by rules: for `runmqdlq`, which reads a table of them, and for `re-drive`, which
//! makes one of its arguments.
//!
//! | module | what |
//! |---|---|
//! | `lines` | from lines to entries: comments, continuation |
//! | `words` | from an entry to keywords and values |
//! | `table` | from those to control data and rules; all that is wrong with them |
//! | `pattern` | which letters a rule is for |
//! | `rule` | what is done with a letter |
//! | `forecast` | whether a put would succeed, for dry runs |
//! | `handler` | passes over the queue: tries, waits, units of work |

mod forecast;
mod handler;
mod lines;
mod pattern;
mod rule;
mod table;
mod words;

#[cfg(test)]
mod tests;

pub(crate) use handler::{Handler, Settings, Totals};
pub(crate) use table::Table;
