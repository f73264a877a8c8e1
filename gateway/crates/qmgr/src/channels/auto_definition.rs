//! Automatic definition of channels for clients and partners that request an undefined one. The caller runs
//! CHADEXIT between the proposal and the definition.

use std::net::IpAddr;

use mq_wire::pcf::ParameterId;
use mq_wire::{ChannelName, Chars, QName, Reason};
use mqsc::{Attribute, Attributes, Keyword, Name, Namespace, ObjectKind, Value};
use store::{Batch, Commit};

use crate::manager::QueueManager;
use crate::monitoring::events::Event;
use crate::mqi::verb::{Effect, Now};

/// A proposed automatic channel definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AutoDefinition {
    /// The channel name.
    pub channel: ChannelName,
    /// The channel type: a receiver or a server-connection channel.
    pub kind: ObjectKind,
    /// The address of the client or partner.
    pub connection: String,
    /// The model channel's attributes, adjusted for the client or partner.
    pub attributes: Attributes,
    /// The name in CHADEXIT, or empty.
    pub exit: String,
}

impl QueueManager {
    /// Returns the definition to create for a client that requests this channel. Returns `None` if the
    /// channel exists, or if automatic definition is not allowed for the client.
    pub fn auto_definition_for_client(
        &self,
        channel: ChannelName,
        address: IpAddr,
        exposed: bool,
    ) -> Option<AutoDefinition> {
        if !self.may_auto_define(channel, address, exposed) {
            return None;
        }
        let connection = &address.to_string();
        self.auto_definition(
            channel,
            ObjectKind::ServerConnection,
            "SYSTEM.AUTO.SVRCONN",
            connection,
            connection,
        )
    }

    pub(super) fn auto_definition(
        &self,
        channel: ChannelName,
        kind: ObjectKind,
        model: &str,
        peer: &str,
        connection: &str,
    ) -> Option<AutoDefinition> {
        // The name comes from the network, so check that MQSC can express it.
        ChannelName::new(&channel.to_string()).ok().filter(|parsed| *parsed == channel)?;
        if !self.qmgr_definition.attributes.is(Attribute::CHAD, Keyword::ENABLED) || self.has_channel(channel)
        {
            return None;
        }
        let mut attributes =
            self.definition(kind, Name::from(QName(Chars::truncated(model))))?.attributes.clone();
        let peer = peer.replace(|character: char| !character.is_ascii_graphic(), "?");
        attributes
            .set(Attribute::DESCR, Value::Text(format!("Auto-defined by {peer:.48}").trim_end().to_owned()));
        let exit = self.qmgr_definition.attributes.text(Attribute::CHADEXIT).unwrap_or_default().to_owned();
        Some(AutoDefinition { channel, kind, connection: connection.to_owned(), attributes, exit })
    }

    /// Defines the channel unless `verdict` is an error, and raises an event in either case. A channel that
    /// has been defined in the meantime is left unchanged.
    pub fn auto_define(
        &mut self,
        now: Now,
        definition: AutoDefinition,
        verdict: Result<(), Reason>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        let AutoDefinition { channel, kind, connection, attributes, .. } = definition;
        if self.has_channel(channel) {
            return verdict;
        }
        let event = |reason| {
            Event::of_channel(reason, channel)
                .int(ParameterId::IACH_CHANNEL_TYPE, kind.type_number().unwrap_or_default())
                .text(ParameterId::CACH_CONNECTION_NAME, &connection)
        };
        let outcome = verdict.and_then(|()| self.check_space_for_definition());
        match outcome {
            Ok(()) => {
                let mut commit = Commit::default();
                self.add_definition(
                    now,
                    kind,
                    Name::from(channel),
                    attributes,
                    batch.position(),
                    &mut commit,
                );
                batch.commit(commit);
                self.raise_event(event(Reason::CHANNEL_AUTO_DEF_OK));
            }
            Err(reason) => self.raise_event(
                event(Reason::CHANNEL_AUTO_DEF_ERROR)
                    .int(ParameterId::IACF_ERROR_IDENTIFIER, reason.0)
                    .int(ParameterId::IACF_AUX_ERROR_DATA_INT_1, 0),
            ),
        }
        self.finish_step(now, batch, out);
        outcome
    }

    fn has_channel(&self, channel: ChannelName) -> bool {
        self.other_definitions.contains_key(&(Namespace::Channel, Name::from(channel)))
    }
}
