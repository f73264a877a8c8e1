//! Checks the destinations of devices and exits against their rights.

use std::sync::Arc;

use mq_wire::{QMgrName, Reason};
use mqe::DeviceName;
use mqe::area::{Notice, NoticeKind};
use qmgr::Rights;
use serde_json::{Value, json};

use super::Placement;
use super::permissions::{ClassRights, ForbiddenDestination, QueueLocation, TopicRules};
use crate::audit::{Actor, Entry};
use crate::core::messages::DevicePutBody;
use crate::core::unit::stores::Stores;

impl Placement {
    pub(in crate::core) fn rules(&self, device: &DeviceName, stores: &Stores) -> &ClassRights {
        self.addressing.rights.for_class(stores.area.classes().index_of(device))
    }

    /// Checks a destination against a device's `may_put`, without recording a refusal.
    pub(crate) fn may_put(
        &self,
        device: &DeviceName,
        queue: &mq_wire::QName,
        q_mgr: QMgrName,
        stores: &Stores,
    ) -> Result<(), ForbiddenDestination> {
        self.rules(device, stores).may_put(queue, self.classify_queue_manager(q_mgr, stores))
    }

    pub(crate) fn topic_rules(&self, device: &DeviceName, stores: &Stores) -> Arc<TopicRules> {
        Arc::clone(&self.rules(device, stores).topics)
    }

    /// Checks that a device may make this put, and returns the rights to put with. Called after the exits, so
    /// that it checks the final destination.
    pub(in crate::core) fn authorise_put(
        &self,
        device: DeviceName,
        body: &DevicePutBody,
        stores: &Stores,
    ) -> Result<Rights, Reason> {
        match self.forbidden_action(device, body, stores) {
            Some(action) => Err(self.not_authorized(device, action)),
            None if self.is_authorised_by_section(
                body.may_emit.as_deref(),
                &body.queue,
                body.q_mgr,
                stores,
            ) =>
            {
                Ok(Rights::Device)
            }
            None => Ok(Rights::DeviceAs(self.rules(&device, stores).user)),
        }
    }

    /// Returns whether the section of the exit that emitted a message authorises its destination.
    pub(crate) fn is_authorised_by_section(
        &self,
        may_emit: Option<&[String]>,
        queue: &mq_wire::QName,
        q_mgr: QMgrName,
        stores: &Stores,
    ) -> bool {
        may_emit.is_some_and(|patterns| {
            self.addressing.rights.for_class(None).may_emit(
                patterns,
                queue,
                self.classify_queue_manager(q_mgr, stores),
            )
        })
    }

    /// Describes what a put would do that its device may not, as in "put to QUEUE: the rule that forbids it".
    pub(in crate::core) fn forbidden_action(
        &self,
        device: DeviceName,
        body: &DevicePutBody,
        stores: &Stores,
    ) -> Option<String> {
        let rules = self.rules(&device, stores);
        let md = &body.message.descriptor;
        if let Err(forbidden) = rules.may_put(&body.queue, self.classify_queue_manager(body.q_mgr, stores))
            && !self.is_authorised_by_section(body.may_emit.as_deref(), &body.queue, body.q_mgr, stores)
        {
            return Some(format!("put to {forbidden}"));
        }
        if body.token.is_some_and(|(token, _)| token == md.reply_to_q) {
            return None;
        }
        let allowed = rules.may_reply_to(
            &device,
            &md.reply_to_q,
            self.classify_queue_manager(md.reply_to_q_mgr, stores),
        );
        allowed.err().map(|forbidden| format!("reply to {forbidden}"))
    }

    pub(super) fn not_authorized(&self, device: DeviceName, text: String) -> Reason {
        self.log_notice(&Notice { device, kind: NoticeKind::NotAuthorized, text });
        Reason::NOT_AUTHORIZED
    }

    fn classify_queue_manager(&self, q_mgr: QMgrName, stores: &Stores) -> QueueLocation {
        if self.addressing.names.contains(&q_mgr) {
            QueueLocation::Gateway(q_mgr)
        } else if q_mgr.is_blank()
            || q_mgr == stores.queue_manager.name()
            || self.source_name_for(&q_mgr, stores).is_some()
        {
            QueueLocation::Direct(q_mgr)
        } else {
            QueueLocation::Other(q_mgr)
        }
    }

    pub(in crate::core) fn log_notice(&self, Notice { device, kind, text }: &Notice) {
        let entry = |details| Entry::new(Actor::with_name("device", device), kind.name(), details);
        self.audit.record_access(&match kind {
            NoticeKind::LoginRefused | NoticeKind::NotAuthorized => entry(Value::Null).mark_refused(text),
            _ => entry(json!({ "what": text })),
        });
        if kind.is_warning() {
            tracing::warn!(%device, event = kind.name(), "{text}");
        } else {
            tracing::debug!(%device, event = kind.name(), "{text}");
        }
    }
}
