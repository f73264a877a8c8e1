//! Authorizes MQOPEN, MQPUT1 and MQCLOSE by mapping their options to authorities (IBM MQ, "Authorizations for
//! MQI calls"). The check applies to the named object, not to the one that it resolves to. However, a device
//! can never put to a SYSTEM or transmission queue, under any name.

use mq_wire::{OpenOptions, Reason, UserId};
use mqsc::Name;

use super::authority_set::{AuthoritySet, ObjectType};
use super::connect::queue_manager_profile;
use super::records::Entity;
use super::{ADMINISTRATORS, AccessRefusal, RefusedCall, Rights, profile};
use crate::manager::QueueManager;

/// The object and options of an open that needs authorization.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AccessRequest {
    pub(crate) object_type: ObjectType,
    pub(crate) name: Name,
    pub(crate) options: OpenOptions,
    /// The AlternateUserId of the object descriptor.
    pub(crate) alternate: UserId,
}

/// Each open option, with the authorities that it requires on the object and on the queue manager.
const OPTIONS: &[(OpenOptions, AuthoritySet, AuthoritySet)] = &[
    (OpenOptions::INPUT_AS_Q_DEF, AuthoritySet::GET, AuthoritySet::NONE),
    (OpenOptions::INPUT_SHARED, AuthoritySet::GET, AuthoritySet::NONE),
    (OpenOptions::INPUT_EXCLUSIVE, AuthoritySet::GET, AuthoritySet::NONE),
    (OpenOptions::BROWSE, AuthoritySet::BROWSE, AuthoritySet::NONE),
    (OpenOptions::OUTPUT, AuthoritySet::PUT, AuthoritySet::NONE),
    (OpenOptions::INQUIRE, AuthoritySet::INQ, AuthoritySet::NONE),
    (OpenOptions::SET, AuthoritySet::SET, AuthoritySet::NONE),
    (OpenOptions::PASS_IDENTITY_CONTEXT, AuthoritySet::PASSID, AuthoritySet::NONE),
    (OpenOptions::PASS_ALL_CONTEXT, AuthoritySet::PASSALL, AuthoritySet::NONE),
    (OpenOptions::SET_IDENTITY_CONTEXT, AuthoritySet::SETID, AuthoritySet::SETID),
    (OpenOptions::SET_ALL_CONTEXT, AuthoritySet::SETALL, AuthoritySet::SETALL),
];

/// The options that devices and reports may never use.
const DEVICE_FORBIDDEN_OPTIONS: OpenOptions = OpenOptions::SET_IDENTITY_CONTEXT
    .union(OpenOptions::SET_ALL_CONTEXT)
    .union(OpenOptions::SET)
    .union(OpenOptions::ALTERNATE_USER_AUTHORITY);

impl QueueManager {
    /// Checks whether the object may be opened with these options (2035).
    pub(crate) fn authorise(&mut self, rights: Rights, request: AccessRequest) -> Result<(), Reason> {
        let (device, user) = match rights {
            Rights::Admin => return Ok(()),
            Rights::Device => (true, None),
            Rights::DeviceAs(user) => (true, Some(user)),
            Rights::User(user) => (false, Some(user)),
        };
        if device && (is_system_name(request.name) || request.options.intersects(DEVICE_FORBIDDEN_OPTIONS)) {
            return Err(self.deny_device_put(rights, request.name));
        }
        let Some(mut user) = user else { return Ok(()) };
        let mut required = AuthoritySet::NONE;
        for (option, authority, queue_manager_authority) in OPTIONS {
            if request.options.contains(*option) {
                required = required | *authority;
                self.check_open_authority(
                    user,
                    ObjectType::QMGR,
                    queue_manager_profile(),
                    *queue_manager_authority,
                    &request,
                )?;
            }
        }
        if request.options.contains(OpenOptions::ALTERNATE_USER_AUTHORITY) && !request.alternate.is_blank() {
            self.check_open_authority(
                user,
                ObjectType::QMGR,
                queue_manager_profile(),
                AuthoritySet::ALTUSR,
                &request,
            )?;
            user = request.alternate;
        }
        self.check_open_authority(user, request.object_type, request.name, required, &request)
    }

    /// Returns whether a user may put to a queue with another message's context. A refusal is not recorded.
    pub(crate) fn may_pass_messages_to(&mut self, user: UserId, queue: Name) -> bool {
        self.effective_authorities(user, ObjectType::QUEUE, queue)
            .contains(AuthoritySet::PUT | AuthoritySet::PASSALL)
    }

    fn check_open_authority(
        &mut self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
        required: AuthoritySet,
        request: &AccessRequest,
    ) -> Result<(), Reason> {
        if required == AuthoritySet::NONE {
            return Ok(());
        }
        let missing = required.without(self.effective_authorities(user, object_type, name));
        if missing == AuthoritySet::NONE {
            return Ok(());
        }
        let (rule, remedy) = self.explain_refusal(user, object_type, name, required);
        let request = format!(
            "open {} {} for {required}",
            request.object_type.to_string().to_lowercase(),
            request.name
        );
        self.record_refusal(AccessRefusal::new(RefusedCall::Open, user, request, rule, remedy));
        Err(Reason::NOT_AUTHORIZED)
    }

    /// Refuses a device's put to a protected queue. No authority record can allow it, whichever user the
    /// device acts as.
    pub(crate) fn deny_device_put(&mut self, rights: Rights, name: Name) -> Reason {
        // An undeliverable report becomes a dead letter, and raises no event.
        if let Rights::DeviceAs(user) = rights {
            let rule = "devices cannot use SYSTEM, initiation or transmission queues".to_owned();
            let request = format!("put to {name}");
            self.record_refusal(AccessRefusal::new(RefusedCall::Open, user, request, rule, String::new()));
        }
        Reason::NOT_AUTHORIZED
    }

    /// Checks the name of a new dynamic queue. Names that start with `SYSTEM.` are reserved for
    /// administrators (2035).
    pub(crate) fn authorise_dynamic(&mut self, rights: Rights, name: Name) -> Result<(), Reason> {
        let user = match rights {
            _ if !is_system_name(name) => return Ok(()),
            Rights::Admin => return Ok(()),
            Rights::User(user) if self.is_administrator(user) => return Ok(()),
            Rights::User(user) | Rights::DeviceAs(user) => user,
            Rights::Device => UserId::BLANK,
        };
        let rule = "names that begin with SYSTEM. are reserved for administrators".to_owned();
        let request = format!("make queue {name}");
        self.record_refusal(AccessRefusal::new(RefusedCall::Open, user, request, rule, String::new()));
        Err(Reason::NOT_AUTHORIZED)
    }

    /// Checks whether a permanent dynamic queue may be deleted by closing it (2035).
    pub(crate) fn authorise_delete(&mut self, rights: Rights, name: Name, purge: bool) -> Result<(), Reason> {
        let Rights::User(user) = rights else { return Ok(()) };
        let required = if purge { AuthoritySet::DLT | AuthoritySet::CLR } else { AuthoritySet::DLT };
        let missing = required.without(self.effective_authorities(user, ObjectType::QUEUE, name));
        if missing == AuthoritySet::NONE {
            return Ok(());
        }
        let (rule, remedy) = self.explain_refusal(user, ObjectType::QUEUE, name, required);
        let request = format!("delete queue {name}");
        self.record_refusal(AccessRefusal::new(RefusedCall::Close, user, request, rule, remedy));
        Err(Reason::NOT_AUTHORIZED)
    }

    /// Returns the user's effective authorities for an object.
    pub(crate) fn effective_authorities(
        &mut self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
    ) -> AuthoritySet {
        self.rules.authorities.cache_user(user, &*self.settings.accounts);
        self.rules.authorities.granted_authorities(user, object_type, name)
    }

    /// Returns whether the user is an administrator.
    pub(crate) fn is_administrator(&self, user: UserId) -> bool {
        let groups = || self.settings.accounts.groups(&user);
        user.trimmed() == ADMINISTRATORS.as_bytes() || groups().iter().any(|group| group == ADMINISTRATORS)
    }

    /// Returns a description of the deciding record, and a command that would grant the access. The command
    /// creates a record for exactly this object, so it must repeat the authorities that a generic profile
    /// granted.
    pub(crate) fn explain_refusal(
        &self,
        user: UserId,
        object_type: ObjectType,
        name: Name,
        required: AuthoritySet,
    ) -> (String, String) {
        let groups = self.settings.accounts.groups(&user);
        let applies_to_user = |entity: &Entity| match entity {
            Entity::Principal(principal) => user.text() == *principal,
            Entity::Group(group) => groups.contains(group) || group == super::PUBLIC_GROUP,
        };
        let object = name.object();
        let records = self.rules.authorities.iter().filter(|(key, _)| {
            let profile = key.profile.object();
            let is_match = profile == object || profile::matches(profile.0.trimmed(), object.0.trimmed());
            key.object_type == object_type && is_match && applies_to_user(&key.entity)
        });
        let first = records.min_by(|(one, _), (other, _)| {
            let (a, b) = (one.profile.object(), other.profile.object());
            profile::cmp_specificity(a.0.trimmed(), b.0.trimmed())
        });
        let rule = match first {
            Some((key, granted)) => {
                format!(
                    "AUTHREC PROFILE({}) OBJTYPE({object_type}) {} gives {granted}",
                    key.profile, key.entity
                )
            }
            None => "no authority record grants it".to_owned(),
        };
        let profile =
            if object_type == ObjectType::QMGR { String::new() } else { format!("PROFILE('{name}') ") };
        let add = self.rules.authorities.user_record_authorities(user, object_type, name) | required;
        (rule, format!("SET AUTHREC {profile}OBJTYPE({object_type}) PRINCIPAL('{user}') AUTHADD({add})"))
    }
}

/// Returns whether the name starts with `SYSTEM.`.
pub(crate) fn is_system_name(name: Name) -> bool {
    name.object().0.trimmed().starts_with(b"SYSTEM.")
}
