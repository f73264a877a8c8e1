//! Checks the queues, permissions and limits that a source and its outbox need.
//!
//! No message is put or retrieved here. `calls` makes the checks that need test messages.

use mq_client::{ClientError, OpenDefaults};
use mq_wire::{
    Chars, CloseOptions, Mqod, MsgId, ObjectName, ObjectType, OpenOptions, Persistence, QName, Reason,
    Selector,
};

use super::calls::{BROKEN_ADVICE, PROBE, Probe};
use super::{Outcome, Preflight};
use crate::cli::init::ibm_mq::{CLUSTER_ADVICE, application_queues, define_sync_queue};
use crate::remote::{Endpoint, Link, bound_open};
use crate::schema::human;
use crate::settings::MessageContext;

/// The MQUS_TRANSMISSION queue usage.
const USAGE_TRANSMISSION: i32 = 1;
/// The number of sync message operations (one put and one get) that count against MAXUMSGS.
const SYNC_MESSAGES: u32 = 2;
/// IBM's default MAXDEPTH, which an outage of the gateway soon exceeds.
const DEFAULT_MAX_DEPTH: i32 = 5000;

/// The result of a check or an MQ call. If a check returns an error, such as a broken connection, the
/// remaining checks are skipped.
type CheckResult = Result<(), ClientError>;

impl Preflight<'_> {
    pub(super) async fn check_objects(&mut self, endpoint: &Endpoint, mut link: Link) {
        let checks = async {
            self.queue_manager(&mut link).await?;
            self.transmission_queue(&mut link, endpoint).await?;
            self.dead_letter_queue(&mut link).await?;
            self.destinations(&mut link).await?;
            self.length_limits(&mut link, endpoint).await?;
            self.sync_queue(&mut link).await
        };
        match checks.await {
            Ok(Some(probe)) => self.check_calls(endpoint, link, probe).await,
            // No unit of work is open, so MQDISC commits nothing, and its outcome does not matter.
            Ok(None) => drop(link.connection.disconnect().await),
            Err(error) => self.report(Outcome::Failed, "connection", error, BROKEN_ADVICE),
        }
    }

    async fn queue_manager(&mut self, link: &mut Link) -> CheckResult {
        let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
        let selectors =
            [Selector::IA_COMMAND_LEVEL, Selector::IA_CODED_CHAR_SET_ID, Selector::IA_MAX_UNCOMMITTED_MSGS];
        let [level, ccsid, uncommitted_max] = inquire(link, od, selectors).await?;
        self.report_ok(
            "queue manager",
            format!("{} ({}), command level {level}, CCSID {ccsid}", link.q_mgr, link.q_mgr_id),
        );
        let needed = self.source.batch_messages_max + SYNC_MESSAGES;
        let detail = format!("MAXUMSGS is {uncommitted_max}, and a batch needs {needed} plus its reports");
        let fix = format!("ALTER QMGR MAXUMSGS({})", (2 * needed).max(10_000));
        self.report_check(
            i64::from(uncommitted_max) >= needed.into(),
            Outcome::Warning,
            "batch size",
            detail,
            &fix,
        );
        Ok(())
    }

    async fn transmission_queue(&mut self, link: &mut Link, endpoint: &Endpoint) -> CheckResult {
        let queue = self.settings.queue;
        let check = &format!("transmission queue {queue}");
        let grant = self.script.grant(
            &queue.to_string(),
            &format!("GET,BROWSE,INQ,PUT{},SETALL", self.script.setid_authority()),
        );
        let define = self.script.define_transmission_queue() + &grant;
        // Never open it for output, as the service does not: IBM MQ allows that only to privileged applications.
        let options = OpenOptions::BROWSE | OpenOptions::INQUIRE;
        if self.open(link, check, queue_descriptor(queue), options, &define, &grant).await?.is_none() {
            return Ok(());
        }
        match try_open(link, queue_descriptor(queue), OpenOptions::INPUT_EXCLUSIVE | OpenOptions::BROWSE)
            .await?
        {
            Ok(_) => self.report_ok(check, "can be opened for exclusive input"),
            Err(error) if error.reason() == Reason::OBJECT_IN_USE => {
                let detail = "in use, which is expected only if this gateway is running";
                self.report(
                    Outcome::Warning,
                    check,
                    detail,
                    &format!("DISPLAY QSTATUS('{queue}') TYPE(HANDLE) ALL"),
                );
            }
            Err(error) => self.report(Outcome::Failed, check, error, &grant),
        }
        let selectors = [
            Selector::IA_USAGE,
            Selector::IA_INHIBIT_GET,
            Selector::IA_INHIBIT_PUT,
            Selector::IA_MAX_Q_DEPTH,
            Selector::IA_MAX_MSG_LENGTH,
        ];
        let [usage, no_get, no_put, depth_max, length_max] =
            inquire(link, queue_descriptor(queue), selectors).await?;
        let alter = |attributes: &str| format!("ALTER QLOCAL('{queue}') {attributes}");
        let is_usable = usage == USAGE_TRANSMISSION && no_get == 0 && no_put == 0;
        let attributes = "USAGE(XMITQ) GET(ENABLED) PUT(ENABLED)";
        let detail = format!("{} {attributes}", if is_usable { "has" } else { "must be a local queue with" });
        // The usage of a queue that is open or has messages changes only by force.
        let force = if usage == USAGE_TRANSMISSION { "" } else { " FORCE" };
        self.report_check(is_usable, Outcome::Failed, check, detail, &alter(&format!("{attributes}{force}")));
        if is_usable {
            // Recovery without a sync message searches by id. No message has this one.
            let handle = link.connection.open(queue_descriptor(queue), OpenOptions::BROWSE).await?.handle;
            link.has_message(handle, MsgId(PROBE.0)).await?;
            link.connection.close(handle, CloseOptions::empty()).await?;
        }
        let detail = format!("holds {} while the gateway is down", human::count(depth_max, "message"));
        self.report_check(
            depth_max > DEFAULT_MAX_DEPTH,
            Outcome::Warning,
            check,
            detail,
            &alter("MAXDEPTH(999999999)"),
        );
        let channel_max = link.connection.max_msg_length();
        let detail =
            format!("the transmission queue takes {length_max} bytes, and the channel {channel_max}");
        let fix = format!(
            "* A message that the channel cannot carry blocks the queue.\n\
             ALTER CHANNEL('{}') CHLTYPE(SVRCONN) MAXMSGL({length_max})",
            endpoint.options.channel
        );
        self.report_check(
            i64::from(length_max) <= channel_max.into(),
            Outcome::Warning,
            "message length",
            detail,
            &fix,
        );
        if !is_usable {
            return Ok(());
        }
        self.path_to_gateway(link, &format!("puts through {queue}"), &queue.to_string(), "QLOCAL", &define)
            .await?;
        for alias in self.script.aliases.clone() {
            let define = self.script.define_alias(&alias);
            self.path_to_gateway(link, &format!("alias {alias}"), &alias, "QREMOTE", &define).await?;
        }
        Ok(())
    }

    /// Checks puts to the queue manager `name`, as applications and `park release` make them. An object of the MQSC
    /// type `kind` defines that name.
    async fn path_to_gateway(
        &mut self,
        link: &mut Link,
        check: &str,
        name: &str,
        kind: &str,
        define: &str,
    ) -> CheckResult {
        let od = Mqod {
            object_q_mgr_name: name.parse().unwrap_or_default(),
            ..queue_descriptor(QName(Chars::truncated("ANY")))
        };
        let rights = format!("PUT{},SETALL", self.script.setid_authority());
        let queue = self.settings.queue.to_string();
        let mut grant = self.script.grant(name, &rights);
        if name != queue {
            // IBM MQ checks the first definition that is not a queue manager alias.
            grant += &self.script.grant(&queue, &rights);
        }
        let define = define.to_owned() + &grant;
        let Some(defaults) = self.open(link, check, od.clone(), OpenOptions::OUTPUT, &define, &grant).await?
        else {
            return Ok(());
        };
        if defaults.persistence == Persistence::NOT_PERSISTENT {
            let detail =
                "has DEFPSIST(NO), so a restart loses the messages of applications that use the default";
            self.report(Outcome::Warning, check, detail, &format!("ALTER {kind}('{name}') DEFPSIST(YES)"));
        }
        self.context_authority(link, check, od, "released messages", &grant).await
    }

    async fn dead_letter_queue(&mut self, link: &mut Link) -> CheckResult {
        let Some(queue) = self.settings.dead_letter_queue.or(link.dead_letter_queue) else {
            let fix =
                "* Or set dead_letter_queue in the source.\nALTER QMGR DEADQ('SYSTEM.DEAD.LETTER.QUEUE')";
            self.report(Outcome::Failed, "dead-letter queue", "the queue manager has none", fix);
            return Ok(());
        };
        let check = &format!("dead-letter queue {queue}");
        let grant = self.script.grant(&queue.to_string(), "PUT,SETALL");
        let define = format!("DEFINE QLOCAL('{queue}') DEFPSIST(YES) NOREPLACE\n{grant}");
        if self
            .open(link, check, queue_descriptor(queue), OpenOptions::OUTPUT, &define, &grant)
            .await?
            .is_some()
        {
            self.context_authority(link, check, queue_descriptor(queue), "dead letters", &grant).await?;
        }
        Ok(())
    }

    /// Warns if the gateway may not put `messages` to a queue with their original context.
    async fn context_authority(
        &mut self,
        link: &mut Link,
        check: &str,
        od: Mqod,
        messages: &str,
        grant: &str,
    ) -> CheckResult {
        if try_open(link, od, OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT).await?.is_err() {
            let fix = grant.to_owned() + &self.script.grant_queue_manager();
            self.report(
                Outcome::Warning,
                check,
                format!("{messages} will lose their original context"),
                &fix,
            );
        }
        Ok(())
    }

    /// Checks the queues that `may_put` lists by exact name.
    async fn destinations(&mut self, link: &mut Link) -> CheckResult {
        let sets_identity = self.settings.context == MessageContext::SetIdentity;
        for profile in application_queues(self.config) {
            let check = &format!("device puts to {profile}");
            let grant = self.script.grant(&profile, &format!("PUT{}", self.script.setid_authority()));
            let Ok(queue) = QName::new(&profile) else {
                let detail = "not checked, because may_put gives a pattern; each queue needs this authority";
                self.report(Outcome::Warning, check, detail, &(grant + CLUSTER_ADVICE));
                continue;
            };
            let (od, options) = bound_open(queue_descriptor(queue), sets_identity);
            let (outcome, detail, fix) = match try_open(link, od, options).await? {
                Ok(_) => (Outcome::Ok, "can be opened".to_owned(), String::new()),
                // Only warn, because `may_put` also covers the embedded queue manager, other sources and
                // other devices.
                Err(error) if error.reason() == Reason::UNKNOWN_OBJECT_NAME => (
                    Outcome::Warning,
                    error.to_string(),
                    format!("DEFINE QLOCAL('{queue}') NOREPLACE\n{grant}"),
                ),
                Err(error) => (
                    Outcome::Failed,
                    error.to_string(),
                    grant + CLUSTER_ADVICE + &self.script.grant_queue_manager(),
                ),
            };
            self.report(outcome, check, detail, &fix);
        }
        Ok(())
    }

    /// Checks the sync queue, and returns the probe for it if it can be opened.
    async fn sync_queue(&mut self, link: &mut Link) -> Result<Option<Probe>, ClientError> {
        let Some(queue) = self.settings.sync_queue else {
            let detail = "none is configured, so devices cannot put to this queue manager";
            self.report(Outcome::Warning, "sync queue", detail, "* Set sync_queue in the source.");
            return Ok(None);
        };
        let check = &format!("sync queue {queue}");
        let grant = self.script.grant(&queue.to_string(), "PUT,GET,BROWSE,INQ");
        let options =
            OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE | OpenOptions::INQUIRE;
        let define = define_sync_queue(queue) + &grant;
        if self.open(link, check, queue_descriptor(queue), options, &define, &grant).await?.is_none() {
            return Ok(None);
        }
        let selectors = [Selector::IA_SHAREABILITY, Selector::IA_MAX_MSG_LENGTH];
        let [is_shared, length_max] = inquire(link, queue_descriptor(queue), selectors).await?;
        if is_shared == 0 {
            let detail = "is NOSHARE, but the source and its outbox both open it";
            self.report(Outcome::Failed, check, detail, &format!("ALTER QLOCAL('{queue}') SHARE"));
        }
        Ok(Some(Probe::new(queue, length_max)))
    }

    /// Reports whether an object can be opened, with `define` as the fix if it is missing and `grant` if it
    /// is forbidden. Returns its defaults if it can.
    async fn open(
        &mut self,
        link: &mut Link,
        check: &str,
        od: Mqod,
        options: OpenOptions,
        define: &str,
        grant: &str,
    ) -> Result<Option<OpenDefaults>, ClientError> {
        let name = od.object_name;
        let error = match try_open(link, od, options).await? {
            Ok(defaults) => {
                self.report_ok(check, "can be opened");
                return Ok(Some(defaults));
            }
            Err(error) => error,
        };
        let fix = match error.reason() {
            Reason::UNKNOWN_OBJECT_NAME | Reason::UNKNOWN_REMOTE_Q_MGR => define.to_owned(),
            Reason::NOT_AUTHORIZED => grant.to_owned(),
            Reason::OBJECT_IN_USE => format!("ALTER QLOCAL('{name}') SHARE"),
            _ => format!(
                "* Compare the definition with the output of `mqe-gateway init --ibm-mq`.\nDISPLAY QUEUE('{name}') ALL"
            ),
        };
        self.report(Outcome::Failed, check, error, &fix);
        Ok(None)
    }

    /// Reports a check as passed if `passed` is true. If not, reports it with the outcome `failure_outcome`
    /// and the fix.
    pub(super) fn report_check(
        &mut self,
        passed: bool,
        failure_outcome: Outcome,
        check: &str,
        detail: impl std::fmt::Display,
        fix: &str,
    ) {
        if passed { self.report_ok(check, detail) } else { self.report(failure_outcome, check, detail, fix) }
    }
}

pub(super) fn queue_descriptor(queue: QName) -> Mqod {
    Mqod { object_name: ObjectName::from(queue), ..Mqod::default() }
}

/// Opens an object and closes it again. The inner error means that the queue manager refused the open.
async fn try_open(
    link: &mut Link,
    od: Mqod,
    options: OpenOptions,
) -> Result<Result<OpenDefaults, ClientError>, ClientError> {
    match link.connection.open(od, options | OpenOptions::FAIL_IF_QUIESCING).await {
        Ok(opened) => {
            link.connection.close(opened.handle, CloseOptions::empty()).await.map(|_| Ok(opened.defaults))
        }
        Err(error) if error.is_broken() => Err(error),
        Err(error) => Ok(Err(error)),
    }
}

/// Inquires on an object's integer attributes. An attribute that does not apply to the object is negative.
pub(super) async fn inquire<const N: usize>(
    link: &mut Link,
    od: Mqod,
    selectors: [Selector; N],
) -> Result<[i32; N], ClientError> {
    let handle = link.connection.open(od, OpenOptions::INQUIRE).await?.handle;
    let found = link.connection.inquire(handle, selectors.to_vec(), 0).await?;
    link.connection.close(handle, CloseOptions::empty()).await?;
    Ok(std::array::from_fn(|index| found.ints.get(index).copied().unwrap_or(-1)))
}
