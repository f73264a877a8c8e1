//! Manual resolution of an in-doubt batch: queries the partner for the outcome, and explains what each action
//! would do.
//!
//! START CHANNEL resolves a batch automatically, so this is for channels that cannot be started. By default
//! it follows the partner's outcome. Any other action must be forced.

use mq_wire::{ChannelName, QMgrName};
use mqsc::{Name, Refusal};
use qmgr::{InDoubtReport, PingTarget};

use super::{ChannelError, ChannelServer, outbound};
use crate::core::{ChannelCommand, Command, Lane};
use crate::schema::{Problem, human};

/// An operator's request to resolve an in-doubt batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResolveRequest {
    pub(crate) channel: ChannelName,
    /// Whether to commit or back out. `None` follows the partner's outcome.
    pub(crate) commit: Option<bool>,
    /// Whether to apply `commit` even if the partner disagrees or cannot be reached.
    pub(crate) force: bool,
    /// Whether to only report what would be done.
    pub(crate) dry_run: bool,
}

/// The reason why the partner's outcome is not known.
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error(transparent)]
    Channel(#[from] ChannelError),
    #[error("CONNAME reaches {reached}, but only {expected} knows the outcome of the batch")]
    OtherPartner { reached: QMgrName, expected: QMgrName },
}

/// The reason why a request does not decide the batch.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ResolveError {
    #[error("compare the channel status at both ends, then specify --commit or --backout with --force")]
    NoActionSpecified,
    #[error("the requested action contradicts the partner; omit it, or add --force")]
    Contradicted,
    #[error("compare the channel status at both ends, then add --force")]
    Unconfirmed,
}

/// Resolves an in-doubt batch, and returns lines that describe its state and the action taken. An error
/// explains what to do instead.
pub(crate) async fn resolve(server: &ChannelServer, request: ResolveRequest) -> Result<Vec<String>, Problem> {
    let core = server.core.live_connection().await?;
    let name = Name::from(request.channel);
    let ask = |responder| Command::MessageChannel(ChannelCommand::GetPingPlan { name, responder });
    let found = core.call(Lane::Control, ask).await?;
    let (plan, Some(in_doubt)) = found.map_err(refused)? else {
        return Err(Problem::refused(format!("channel {name} has no in-doubt batch to resolve")));
    };
    let partner_outcome = query_partner(server, request.channel, &plan, &in_doubt).await;
    let mut lines = explain(name, &in_doubt, &partner_outcome);
    let commit = decide(request, partner_outcome.ok())
        .map_err(|error| Problem::refused(format!("{}\n{error}", lines.join("\n"))))?;
    let action = if commit { "deleted locally" } else { "returned to the transmission queue for resending" };
    if request.dry_run {
        lines.push(format!("dry run: the messages would be {action}"));
        return Ok(lines);
    }
    let (outcome, after_durable) =
        super::call_core(&core, |responder| ChannelCommand::Resolve { name, in_doubt, commit, responder })
            .await?;
    outcome.map_err(refused)?;
    core.wait_durable(Some(after_durable)).await?;
    lines.push(format!("the messages were {action}"));
    tracing::warn!(channel = %name, commit, "in-doubt batch resolved by an operator");
    Ok(lines)
}

fn refused(refusal: Refusal) -> Problem {
    let reason = if let Refusal::Reason { reason, .. } = &refusal { Some(*reason) } else { None };
    Problem::refused(refusal).with_reason(reason)
}

/// Returns whether the partner committed the batch, or the reason it could not be queried.
async fn query_partner(
    server: &ChannelServer,
    channel: ChannelName,
    plan: &PingTarget,
    doubt: &InDoubtReport,
) -> Result<bool, QueryError> {
    let response = outbound::query_batch(server, channel, &plan.attributes, doubt.batch).await;
    let (partner, committed): (QMgrName, bool) = response?;
    if partner == doubt.partner {
        return Ok(committed);
    }
    Err(QueryError::OtherPartner { reached: partner, expected: doubt.partner })
}

fn explain(name: Name, doubt: &InDoubtReport, partner_outcome: &Result<bool, QueryError>) -> Vec<String> {
    let InDoubtReport { partner, batch, messages } = doubt;
    let mut lines = vec![format!(
        "{name}: a batch of {} is in doubt with {partner}: unit of work {}, last \
         sequence number {}",
        human::count(messages, "message"),
        batch.luwid,
        batch.sequence
    )];
    lines.push(match partner_outcome {
        Ok(true) => format!(
            "{partner} received the batch: committing deletes the local copy; backing out would \
             duplicate it"
        ),
        Ok(false) => {
            format!("{partner} did not receive the batch: backing out resends it; committing would lose it")
        }
        Err(detail) => format!(
            "cannot query {partner}: {detail}. Run DISPLAY CHSTATUS({name}) SAVED ALL there: if it shows \
             LSTLUWID({}), the batch was received and you should commit; otherwise back out",
            batch.luwid
        ),
    });
    lines
}

/// Returns whether to commit. The operator's choice applies only if it matches the partner's outcome or is
/// forced.
fn decide(request: ResolveRequest, partner_outcome: Option<bool>) -> Result<bool, ResolveError> {
    match (request.commit, partner_outcome) {
        (None, Some(partner_outcome)) => Ok(partner_outcome),
        (None, None) => Err(ResolveError::NoActionSpecified),
        (Some(requested), Some(partner_outcome)) if requested == partner_outcome => Ok(requested),
        (Some(requested), _) if request.force => Ok(requested),
        (Some(_), Some(_)) => Err(ResolveError::Contradicted),
        (Some(_), None) => Err(ResolveError::Unconfirmed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolution_follows_partner_unless_forced() {
        let request =
            |commit, force| ResolveRequest { channel: ChannelName::BLANK, commit, force, dry_run: false };
        for partner_outcome in [true, false] {
            assert_eq!(decide(request(None, false), Some(partner_outcome)), Ok(partner_outcome));
            assert_eq!(
                decide(request(Some(partner_outcome), false), Some(partner_outcome)),
                Ok(partner_outcome)
            );
            assert!(decide(request(Some(!partner_outcome), false), Some(partner_outcome)).is_err());
            assert_eq!(
                decide(request(Some(!partner_outcome), true), Some(partner_outcome)),
                Ok(!partner_outcome)
            );
            assert!(decide(request(Some(partner_outcome), false), None).is_err());
            assert_eq!(decide(request(Some(partner_outcome), true), None), Ok(partner_outcome));
        }
        assert!(decide(request(None, true), None).is_err());
    }
}
