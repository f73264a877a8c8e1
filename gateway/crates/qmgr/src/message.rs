//! Message contents: descriptors, headers, context, groups, segments and reports.

pub(super) mod context;
pub(super) mod envelope;
pub(super) mod generated;
pub(super) mod headers;
mod ids;
pub(super) mod order;
pub(super) mod report;
pub(super) mod segment;
