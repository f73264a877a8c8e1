//! The user name and password that a client sends before MQCONN.

use mq_wire::{Body, Coding, ConnAuth, ControlFlags1, SegmentType, UserIdData, field_text};

use super::conversation::{Around, unexpected};
use crate::characters::{decode_credential, password_ccsid};
use crate::error::{ConnectionError, PeerError};
use crate::event::Event;
use crate::link::{Address, Arrived};
use crate::request::Password;

/// The credentials that a client sends before MQCONN.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identity {
    pub(super) user: String,
    pub(super) password: Option<Password>,
    /// Whether CONAUTH_INFO was received. It takes precedence over USERID.
    authenticated: bool,
}

impl Identity {
    /// Processes a segment received before MQCONN. Returns `true` if the credentials apply to all
    /// conversations on the socket.
    pub(super) fn handle(
        &mut self,
        arrived: &Arrived,
        around: &mut Around<'_>,
    ) -> Result<bool, ConnectionError> {
        let segment = arrived.header.segment_type;
        let body = Body::decode(&arrived.header, &arrived.body, around.agreed.fap_level)
            .map_err(|error| PeerError::Decode { segment, error })?;
        match body {
            // USERID gets no response.
            Body::UserId(uid) => {
                self.user_id(&uid);
                Ok(true)
            }
            Body::ConnAuth(caut) => {
                self.conn_auth(&caut, arrived.header.coding());
                // Acknowledge with a header-only STATUS. The result of the password check is reported in the
                // reply to MQCONN.
                let to = Address::of(&arrived.header);
                around.shared.outbound.control(to, SegmentType::STATUS, ControlFlags1::empty(), &[]);
                Ok(false)
            }
            _ if segment == SegmentType::SECURITY => {
                let data = crate::security::decode(arrived)?;
                if around.shared.has_exits {
                    around.shared.events.push_back(Event::Security(data).into());
                } else {
                    // The channel has no security exit, so end the exchange immediately.
                    let to = Address::of(&arrived.header);
                    around.shared.outbound.control(to, SegmentType::STATUS, ControlFlags1::empty(), &[]);
                }
                Ok(false)
            }
            _ => Err(unexpected(segment, "before MQCONN")),
        }
    }

    fn user_id(&mut self, uid: &UserIdData) {
        if self.authenticated {
            return;
        }
        let user =
            if uid.long_user_id.is_blank() { uid.user_id.trimmed() } else { uid.long_user_id.trimmed() };
        self.user = field_text(user).into_owned();
        // In compatibility mode, USERID carries a short clear-text password.
        let password = field_text(uid.password.0.trimmed());
        self.password = (!password.is_empty()).then(|| Password::new(password.as_bytes()));
        if let Some(password) = &mut self.password {
            password.may_be_truncated = uid.password.0.trimmed().len() == uid.password.0.as_bytes().len();
        }
    }

    fn conn_auth(&mut self, caut: &ConnAuth, coding: Coding) {
        self.authenticated = true;
        self.user = decode_credential(&caut.user_id, coding.ccsid).into_owned();
        let password = decode_credential(caut.password_in_clear(), password_ccsid(coding.ccsid));
        self.password = (!password.is_empty()).then(|| Password::new(password.as_bytes()));
    }
}

/// Returns `true` for the segment types that carry credentials.
pub(super) fn is_identity(segment: SegmentType) -> bool {
    matches!(segment, SegmentType::USERID | SegmentType::CONAUTH_INFO)
}
