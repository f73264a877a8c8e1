//! Checks each MAXMSGL that would refuse the longest message that `message_bytes_max` permits.

use mq_client::ClientError;
use mq_wire::{Mqod, ObjectType, QName, Selector};

use super::objects::{inquire, queue_descriptor};
use super::{Outcome, Preflight};
use crate::remote::{Endpoint, Link};

impl Preflight<'_> {
    pub(super) async fn length_limits(
        &mut self,
        link: &mut Link,
        endpoint: &Endpoint,
    ) -> Result<(), ClientError> {
        let Some(needed) = self.config.needed_maxmsgl() else { return Ok(()) };
        let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
        let [of_queue_manager] = inquire(link, od, [Selector::IA_MAX_MSG_LENGTH]).await?;
        self.report_length("the queue manager", "QMGR", of_queue_manager.into(), needed);
        let channel = endpoint.options.channel;
        let object = format!("CHANNEL('{channel}') CHLTYPE(SVRCONN)");
        self.report_length(
            &format!("channel {channel}"),
            &object,
            link.connection.max_msg_length().into(),
            needed,
        );
        let mut queues = vec![self.settings.queue];
        queues.extend(self.settings.dead_letter_queue.or(link.dead_letter_queue));
        let destinations = self.config.devices_with_long_messages().flat_map(|(_, devices)| &devices.may_put);
        for queue in destinations.filter_map(|destination| QName::new(&destination.queue).ok()) {
            queues.extend((!queues.contains(&queue)).then_some(queue));
        }
        for queue in queues {
            let name = format!("queue {queue}");
            let detail = match inquire(link, queue_descriptor(queue), [Selector::IA_MAX_MSG_LENGTH]).await {
                Ok([length]) if length >= 0 => {
                    self.report_length(&name, &format!("QLOCAL('{queue}')"), length.into(), needed);
                    continue;
                }
                Ok(_) => "it is not a local queue".to_owned(),
                Err(error) if error.is_broken() => return Err(error),
                Err(error) => error.to_string(),
            };
            let fix = format!(
                "* The queue that stores its messages needs MAXMSGL({needed}).\nDISPLAY QUEUE('{queue}') ALL"
            );
            self.report(
                Outcome::Warning,
                format!("MAXMSGL of {name}"),
                format!("not checked: {detail}"),
                &fix,
            );
        }
        Ok(())
    }

    fn report_length(&mut self, name: &str, object: &str, length: i64, needed: u32) {
        let detail = format!("{length} bytes, and message_bytes_max needs {needed}");
        let fix = format!("ALTER {object} MAXMSGL({needed})");
        self.report_check(
            length >= needed.into(),
            Outcome::Warning,
            &format!("MAXMSGL of {name}"),
            detail,
            &fix,
        );
    }
}
