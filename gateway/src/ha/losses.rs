//! Describes the nodes' copies of writes that the database has lost, for `ha status` and the nodes' reports.

use pg_mirror::LossRow;

/// Returns what the copy is, and what the operator can do with it.
pub(crate) fn describe(loss: &LossRow) -> String {
    let LossRow { node, copy, seen, copied, .. } = loss;
    let discard = format!("`mqe-gateway ha discard {copy}`");
    if !loss.is_set_aside {
        return format!("node {node} has seen step {seen}, and has a copy of step {copied} ({copy})");
    }
    if loss.is_decided {
        return format!(
            "node {node} keeps the files that it has set aside; {discard} on that node deletes them"
        );
    }
    let finding = if loss.is_certain {
        format!(
            "the database has lost acknowledged writes up to step {seen}, and the gateway has gone on without them"
        )
    } else {
        format!(
            "the database lacks step {seen}, which may have been acknowledged just before a host went down"
        )
    };
    format!(
        "{finding}. Node {node} has set its files aside. To get their messages back and repeat lost revocations, stop all nodes and run \
         `mqe-gateway ha recover` on that node; to accept the loss, run {discard} there"
    )
}
