//! Prints the MQSC that prepares an IBM MQ queue manager for a gateway: objects, a channel that admits one
//! user with its password, and that user's authorities.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::tls::CipherSpec;

use crate::remote::{Endpoint, certificate_files};
use crate::settings::{Config, MessageContext, SourceSection};

/// The channel name to use if the configuration specifies none. `USER` is the corresponding default user.
const CHANNEL: &str = "MQE.GATEWAY";
const USER: &str = "mqegate";
/// The fallback authority profile for the queues that the gateway may put to, used when a `may_put` pattern
/// is too broad.
const APPLICATION_QUEUES: &str = "APP.**";
/// An authority profile that matches the dead-letter queues of both a default and a developer queue manager.
const DEAD_LETTER_QUEUES: &str = "**.DEAD.LETTER.QUEUE";
/// IBM's default MAXMSGL of a queue manager, which neither a queue nor a channel may exceed.
const MESSAGE_BYTES_MAX: u32 = 4_194_304;

/// The comment on the grant for a queue that devices put to, which alone does not cover a cluster queue.
pub(in crate::cli) const CLUSTER_ADVICE: &str = "\
    * For a cluster queue of another queue manager, this grant needs ClusterQueueAccessControl=RQMName in qm.ini.\n\
    * Otherwise define a local QALIAS for the queue, let devices put to the alias, and grant on that.\n";

/// Returns the commands for each source of a configuration, or for a default source if it has none.
pub(super) fn commands(config: &Config) -> anyhow::Result<String> {
    let example = [SourceSection::default()];
    let sources = if config.sources.is_empty() { &example[..] } else { &config.sources };
    let script = |source| {
        let (script, endpoints) = (Script::new(config, source), Endpoint::for_source(source)?);
        let (channels, configuration) = (script.channels(&endpoints), script.configuration());
        Ok([script.header_comment(), script.queues(), channels, script.authorities(), configuration]
            .join("\n"))
    };
    Ok(sources.iter().map(script).collect::<anyhow::Result<Vec<_>>>()?.join("\n"))
}

/// The script for one source. `sources test` prints its commands one by one, as fixes.
pub(in crate::cli) struct Script<'a> {
    config: &'a Config,
    source: &'a SourceSection,
    /// The transmission queue.
    queue: String,
    /// The queue manager aliases that resolve to the transmission queue.
    pub(in crate::cli) aliases: BTreeSet<String>,
    /// The user, escaped for a quoted MQSC string.
    user: String,
}

impl<'a> Script<'a> {
    pub(in crate::cli) fn new(config: &'a Config, source: &'a SourceSection) -> Self {
        let queue = config.transmission_queue_of(source).to_string();
        let names = config.gateway.aliases.iter().chain([&config.gateway.name]);
        let aliases = names.map(ToString::to_string).filter(|name| *name != queue).collect();
        Self { config, source, queue, aliases, user: source_user(source).replace('\'', "''") }
    }

    fn header_comment(&self) -> String {
        let name = self.source.queue_manager.map_or_else(String::new, |name| format!(" {name}"));
        let user = source_user(self.source);
        format!(
            "* Run this with runmqsc as an administrator of the queue manager{name}.\n\
             * First create the user {user} there, with a password and a primary group of its own: where authorities\n\
             * are kept by group, PRINCIPAL grants them to that whole group.\n\
             * The queue manager needs CHLAUTH(ENABLED), and a CONNAUTH that checks passwords with ADOPTCTX(YES).\n\
             * For z/OS, which has no SET AUTHREC, see the RACF commands in the manual, on the page reference/ibm-mq.md.\n"
        )
    }

    fn queues(&self) -> String {
        let mut out = format!(
            "* The transmission queue: applications put to QUEUE%DEVICE at queue manager {}.\n\
             * MAXMSGL includes a header of 428 bytes. Raise it on the queue manager, queue and channel together.\n",
            self.config.gateway.name
        );
        if let Some(needed) = self.config.needed_maxmsgl() {
            out += "* message_bytes_max needs this. Also raise it on the applications' channels, the dead-letter queue and the\n\
                    * queues that devices put to. Omit the next line if the queue manager's limit is already higher.\n";
            out += &format!("ALTER QMGR MAXMSGL({needed})\n");
        }
        out += &self.define_transmission_queue();
        out.extend(self.aliases.iter().map(|alias| self.define_alias(alias)));
        if let Some(sync) = self.source.sync_queue {
            out += "* The sync queue records which units of work were committed. Never clear it.\n\
                    * On z/OS add INDXTYPE(CORRELID).\n";
            out += &define_sync_queue(sync);
        }
        out
    }

    fn maxmsgl(&self) -> u32 {
        self.config.needed_maxmsgl().unwrap_or(MESSAGE_BYTES_MAX)
    }

    pub(in crate::cli) fn define_transmission_queue(&self) -> String {
        format!(
            "DEFINE QLOCAL('{}') USAGE(XMITQ) DEFPSIST(YES) PROPCTL(ALL) MAXDEPTH(999999999) \
             MAXMSGL({}) NOREPLACE\n",
            self.queue,
            self.maxmsgl()
        )
    }

    pub(in crate::cli) fn define_alias(&self, alias: &str) -> String {
        // The first definition on a message's path gives its default persistence.
        format!(
            "DEFINE QREMOTE('{alias}') RNAME('') RQMNAME('{alias}') XMITQ('{}') DEFPSIST(YES) NOREPLACE\n",
            self.queue
        )
    }

    fn channels(&self, endpoints: &[Endpoint]) -> String {
        let mut channels: BTreeMap<_, _> = endpoints
            .iter()
            .map(|endpoint| (endpoint.options.channel.to_string(), endpoint.cipher))
            .collect();
        if channels.is_empty() {
            channels.insert(CHANNEL.to_owned(), None);
        }
        let mut out = "* The channel admits only the gateway's user, with its password. To admit it from one host only, add\n\
                       * ADDRESS to the USERMAP record. DISCINT ends a connection whose host has vanished.\n"
            .to_owned();
        for (channel, cipher) in channels {
            out += match cipher {
                Some(_) => {
                    "* TLS needs a certificate in the queue manager's key repository, and the CA of the gateway's.\n"
                }
                None => {
                    "* This channel sends the password and all messages in clear text. For TLS, set tls = true in the\n\
                         * source and print this script again.\n"
                }
            };
            out += &self.define_channel(&channel, cipher);
            out += &format!(
                "SET CHLAUTH('{channel}') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(NOACCESS) ACTION(REPLACE)\n"
            );
            out += &self.chlauth_user_record(&channel);
        }
        out
    }

    pub(in crate::cli) fn define_channel(&self, channel: &str, cipher: Option<CipherSpec>) -> String {
        let tls = cipher.map_or_else(String::new, |cipher| format!("{} ", self.tls_attributes(cipher)));
        format!(
            "DEFINE CHANNEL('{channel}') CHLTYPE(SVRCONN) TRPTYPE(TCP) MCAUSER('*NOACCESS') DISCINT(120) \
             MAXMSGL({}) {tls}NOREPLACE\n",
            self.maxmsgl()
        )
    }

    pub(in crate::cli) fn tls_attributes(&self, cipher: CipherSpec) -> String {
        let has_certificate = certificate_files(self.config, self.source).cert.is_some();
        format!("SSLCIPH({cipher}) SSLCAUTH({})", if has_certificate { "REQUIRED" } else { "OPTIONAL" })
    }

    /// Returns the CHLAUTH record that admits the gateway's user.
    pub(in crate::cli) fn chlauth_user_record(&self, channel: &str) -> String {
        let user = &self.user;
        format!(
            "SET CHLAUTH('{channel}') TYPE(USERMAP) CLNTUSER('{user}') USERSRC(MAP) MCAUSER('{user}') \
             CHCKCLNT(REQUIRED) ACTION(REPLACE)\n"
        )
    }

    pub(in crate::cli) fn grant(&self, profile: &str, rights: &str) -> String {
        format!(
            "SET AUTHREC PROFILE('{profile}') OBJTYPE(QUEUE) PRINCIPAL('{}') AUTHADD({rights})\n",
            self.user
        )
    }

    pub(in crate::cli) fn grant_queue_manager(&self) -> String {
        format!(
            "SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('{}') AUTHADD(CONNECT,INQ,SETALL{})\n",
            self.user,
            self.setid_authority()
        )
    }

    /// Returns the `,SETID` suffix if the source sets identity context. That authority is required on both
    /// the queue manager and the queue.
    pub(in crate::cli) fn setid_authority(&self) -> &'static str {
        if self.source.context == MessageContext::SetIdentity { ",SETID" } else { "" }
    }

    fn authorities(&self) -> String {
        let queue = &self.queue;
        let grant = |profile: &str, rights: &str| self.grant(profile, rights);
        let put = format!("PUT{}", self.setid_authority());
        let mut out =
            "* The gateway's own queues. It puts to the transmission queue when it releases or re-drives a message.\n"
                .to_owned();
        out += &self.grant_queue_manager();
        out += &grant(queue, &format!("GET,BROWSE,INQ,{put},SETALL"));
        out.extend(self.aliases.iter().map(|alias| grant(alias, &format!("{put},SETALL"))));
        out.extend(self.source.sync_queue.map(|sync| grant(&sync.to_string(), "PUT,GET,BROWSE,INQ")));
        out += "* The dead-letter queue. If DISPLAY QMGR DEADQ is blank or does not match, set dead_letter_queue in\n\
                * the source and print this script again.\n";
        let dead_letter_queue = self.source.dead_letter_queue.map(|queue| queue.to_string());
        out += &grant(dead_letter_queue.as_deref().unwrap_or(DEAD_LETTER_QUEUES), "PUT,SETALL");
        out += "* The queues that devices put to and that reports go to. A put to any other becomes a dead letter (2035).\n";
        out.extend(application_queues(self.config).iter().map(|profile| grant(profile, &put)));
        out += CLUSTER_ADVICE;
        out += "* For replies and reports to another queue manager, fill in its transmission queue:\n* ";
        out += &grant("XMITQ.NAME", &put);
        out += "* Applications that send to devices need this authority. Fill in their group:\n";
        for profile in [queue].into_iter().chain(&self.aliases) {
            out += &format!(
                "* SET AUTHREC PROFILE('{profile}') OBJTYPE(QUEUE) GROUP('GROUP.NAME') AUTHADD(PUT)\n"
            );
        }
        out + "REFRESH SECURITY TYPE(AUTHSERV)\n"
    }

    fn configuration(&self) -> String {
        let address = self.source.connect.0.first();
        let connect = address.map_or_else(|| format!("{CHANNEL}/TCP/HOST(1414)"), ToString::to_string);
        let sync = self.source.sync_queue.map_or_else(String::new, |queue| queue.to_string());
        let name = self.config.source_name(self.source);
        format!(
            "* In the gateway's configuration:\n\
             *   [[source]]\n\
             *   name = \"{name}\"\n\
             *   connect = \"{connect}\"\n\
             *   user = \"{}\"\n\
             *   password_file = \"FILE\"\n\
             *   transmission_queue = \"{}\"\n\
             *   sync_queue = \"{sync}\"\n\
             * If the channel has an SSLCIPH, add tls = true and ca_file; with SSLCAUTH(REQUIRED), also cert_file and key_file.\n\
             * Then check every object and authority from the gateway's host: mqe-gateway sources test {name}\n",
            source_user(self.source),
            self.queue,
        )
    }
}

pub(in crate::cli) fn define_sync_queue(queue: mq_wire::QName) -> String {
    format!("DEFINE QLOCAL('{queue}') DEFPSIST(YES) SHARE MAXDEPTH(5000) NOREPLACE\n")
}

fn source_user(source: &SourceSection) -> &str {
    if source.user.is_empty() { USER } else { &source.user }
}

/// Returns the authority profiles for `events_queue` and `may_put`. A pattern is converted directly if it is a
/// plain name or ends in `.*`. A broader pattern could cover transmission and command queues, so it is
/// replaced with [`APPLICATION_QUEUES`].
pub(in crate::cli) fn application_queues(config: &Config) -> BTreeSet<String> {
    let classes = config.classes.iter().map(|class| &class.devices).chain([&config.devices]);
    let profile = |pattern: &str| match pattern.strip_suffix(".*").unwrap_or(pattern) {
        stem if stem.contains('*') || stem.split('.').next() == Some("SYSTEM") => {
            APPLICATION_QUEUES.to_owned()
        }
        stem if stem == pattern => pattern.to_owned(),
        stem => format!("{stem}.**"),
    };
    let events = config.devices.events_queue.map(|address| address.queue.to_string());
    classes
        .flat_map(|devices| &devices.may_put)
        .map(|pattern| profile(&pattern.queue))
        .chain(events)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn script_uses_configured_names() {
        let text = "[gateway]\nname = 'EAST'\naliases = ['WEST']\n[[source]]\nconnect = 'A.B/TCP/h(1)'\nuser = 'gw'\n\
                    transmission_queue = 'TO.EAST'\nsync_queue = 'MY.SYNC'\n[devices]\nmay_put = ['METER.*', 'LOG']\n";
        let (config, problems) = Config::parse(Path::new("f.toml"), text);
        assert!(problems.is_empty(), "{problems:?}");
        let commands = commands(&config).unwrap();
        for part in [
            "DEFINE QLOCAL('TO.EAST') USAGE(XMITQ)",
            "DEFINE QREMOTE('EAST') RNAME('') RQMNAME('EAST') XMITQ('TO.EAST') DEFPSIST(YES)",
            "DEFINE QREMOTE('WEST')",
            "DEFINE QLOCAL('MY.SYNC') DEFPSIST(YES) SHARE",
            "DEFINE CHANNEL('A.B') CHLTYPE(SVRCONN) TRPTYPE(TCP) MCAUSER('*NOACCESS') DISCINT(120)",
            "SET CHLAUTH('A.B') TYPE(USERMAP) CLNTUSER('gw') USERSRC(MAP) MCAUSER('gw') CHCKCLNT(REQUIRED)",
            "SET AUTHREC PROFILE('METER.**') OBJTYPE(QUEUE) PRINCIPAL('gw') AUTHADD(PUT)",
            "SET AUTHREC PROFILE('LOG') OBJTYPE(QUEUE) PRINCIPAL('gw') AUTHADD(PUT)",
            "SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('gw') AUTHADD(CONNECT,INQ,SETALL)",
            "*   sync_queue = \"MY.SYNC\"",
            "SET AUTHREC PROFILE('TO.EAST') OBJTYPE(QUEUE) PRINCIPAL('gw') AUTHADD(GET,BROWSE,INQ,PUT,SETALL)",
        ] {
            assert!(commands.contains(part), "{part} in:\n{commands}");
        }
        assert!(!commands.contains(APPLICATION_QUEUES));
        assert!(super::commands(&Config::default()).unwrap().contains("DEFINE QLOCAL('GATE1') USAGE(XMITQ)"));
    }
}
