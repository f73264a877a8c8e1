//! The `[[source]]` tables.

use std::path::PathBuf;

use mq_client::Sni;
use mq_wire::{QMgrName, QName};

use super::section::section;
use super::values::{Addresses, MessageContext, PutsWhenStopped};

section! {
    /// A remote queue manager, such as IBM MQ.
    pub struct SourceSection, "source" {
        /// Source name used in logs, status and commands. If empty, the transmission queue name is used.
        name: String = String::new();
        /// Connection addresses in the form CHANNEL/TCP/host(port), tried in order.
        connect: Addresses = Addresses::default();
        /// Expected queue manager name. If empty, or a CCDT's group with a leading `*`, any name is accepted.
        queue_manager: Option<QMgrName> = None;
        /// User to connect as. If empty, no credentials are sent.
        user: String = String::new();
        /// File whose first line is the password, read on every connection. If empty, the MQ_PASSWORD
        /// environment variable is used.
        password_file: Option<PathBuf> = None;
        /// JSON client channel definition table to use instead of connect. Its entries for queue_manager are
        /// read at startup.
        ccdt_file: Option<PathBuf> = None;
        /// Whether to connect over TLS. A cipher spec, here or in the table, also turns TLS on.
        tls: bool = false;
        /// The channel's SSLCIPH. If empty, every supported cipher suite is offered.
        cipher_spec: String = String::new();
        /// Pattern that the queue manager's certificate must match, as in SSLPEER. If empty, the certificate
        /// must name the host.
        peer_name: String = String::new();
        /// Name to send as SNI: "channel", as IBM's clients do, or "host".
        sni: Sni = Sni::Channel;
        /// CAs that sign the queue manager's certificate. If empty, the CAs in `[tls]` are used, or else the
        /// system's.
        ca_file: Option<PathBuf> = None;
        /// Client certificate. If empty, outgoing_cert_file in `[tls]` is used, or else that section's
        /// cert_file if it is valid for client authentication.
        cert_file: Option<PathBuf> = None;
        /// Private key of this source's own certificate. If empty, it is read from cert_file.
        key_file: Option<PathBuf> = None;
        /// File whose first line is the password of the PKCS#12 files. If empty, the file in `[tls]` is used.
        key_password_file: Option<PathBuf> = None;
        /// Remote transmission queue to drain. If empty, the gateway name is used.
        transmission_queue: Option<QName> = None;
        /// Remote queue for the sync messages that record the last committed batch. If empty, recovery
        /// searches for messages by id, and device puts cannot be forwarded.
        sync_queue: Option<QName> = Some(QName(mq_wire::Chars::truncated("MQE.SYNCQ")));
        /// Remote dead-letter queue. If empty, the queue manager's DEADQ is used.
        dead_letter_queue: Option<QName> = None;
        /// Maximum number of messages moved in one unit of work.
        batch_messages_max: u32 = 50, in 1..=10_000;
        /// Maximum bytes moved in one unit of work; a larger message is moved on its own.
        batch_bytes_max: u64 = 4 << 20, in 4096..=1 << 30;
        /// Wait interval of each MQGET, in seconds.
        wait_seconds: u32 = 15, in 1..=300;
        /// Whether to send a batch's MQGETs together instead of one per round trip. IBM does not document
        /// this.
        pipelined_gets: bool = false;
        /// Whether a dead letter carries the explanation of the exit that refused it, as a message property.
        explain_dead_letters: bool = true;
        /// Whether the outbox puts a batch asynchronously and checks it with MQSTAT before committing.
        asynchronous_puts: bool = true;
        /// Whether the source starts with the service.
        start: bool = true;
        /// Maximum number of device puts waiting for this queue manager.
        outbox_messages_max: u32 = 100_000, in 1..=100_000_000;
        /// Maximum total size of device puts waiting for this queue manager, in bytes.
        outbox_bytes_max: u64 = 256 << 20, in 4096..=1 << 50;
        /// How to handle device puts while the source is stopped.
        puts_when_stopped: PutsWhenStopped = PutsWhenStopped::Keep;
        /// Whether a device put is acknowledged only once it reaches this queue manager.
        put_wait: bool = false;
        /// User id that device messages carry in this queue manager.
        context: MessageContext = MessageContext::Default;
    }
}
