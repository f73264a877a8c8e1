//! Shows the messages that wait on a transmission queue for their JMS delivery delay as scheduled ones. They have no record
//! yet, because no source has read them.

use mq_wire::{Coding, Mqxqh, MsgId, Reader};
use qmgr::DelayedFilter;
use store::Id;

use crate::core::{CoreHandle, DelayedPage};
use crate::schema::{DeliveryReport, Problem};
use crate::service::api::queues::{self, StoredMessage, put_time_ms};

/// Returns the newest delayed messages before an id, or only those with a MsgId.
pub(super) async fn find(
    core: &CoreHandle,
    msg_id: Option<MsgId>,
    before: Option<Id>,
    messages_max: usize,
) -> Result<Vec<(Id, DeliveryReport)>, Problem> {
    let selection = (DelayedFilter::Transmitted(msg_id), DelayedPage::Before(before));
    let mut found = Vec::new();
    for (due_ms, message) in queues::delayed(core, selection, messages_max).await? {
        let report = DeliveryReport {
            state: "scheduled".to_owned(),
            not_before_ms: Some(due_ms),
            ..describe(&message).await
        };
        if msg_id.is_none_or(|msg_id| report.message_id == msg_id.to_string()) {
            found.push((message.id(), report));
        }
    }
    Ok(found)
}

/// Describes a message as far as it can be read, so that a damaged one does not hide the others.
async fn describe(message: &StoredMessage) -> DeliveryReport {
    let (md, body) = message.read().await.unwrap_or_default();
    let header = Mqxqh::decode(&mut Reader::new(&body, Coding::detect(md.encoding, md.ccsid, &body)));
    let Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc, .. } = header.unwrap_or_default();
    DeliveryReport {
        message_id: msg_desc.msg_id.to_string(),
        address: format!("{queue}@{q_mgr}"),
        user: msg_desc.user_identifier.text(),
        arrived_ms: put_time_ms(&md.put_date.text(), &md.put_time.text()).unwrap_or_default(),
        ..DeliveryReport::default()
    }
}
