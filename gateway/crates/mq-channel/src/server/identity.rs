//! The user name and password that a client sends before MQCONN.

use mq_wire::{Body, Coding, ConnAuth, ControlFlags1, SegmentType, UserIdData, field_text};

use super::conversation::{ConnectionContext, unexpected};
use crate::characters::{decode_credential, password_ccsid};
use crate::error::{ConnectionError, PeerError};
use crate::event::Event;
use crate::link::{Address, Frame};
use crate::request::Password;

/// The credentials that a client sends before MQCONN.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identity {
    pub(super) user: String,
    pub(super) password: Option<Password>,
    /// Whether CONAUTH_INFO was received. It takes precedence over USERID.
    has_conn_auth: bool,
}

impl Identity {
    /// Processes a segment received before MQCONN. Returns `true` if the credentials apply to all
    /// conversations on the socket.
    pub(super) fn handle(
        &mut self,
        frame: &Frame,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<bool, ConnectionError> {
        let segment = frame.header.segment_type;
        let body = Body::decode(&frame.header, &frame.body, cx.negotiated.fap_level)
            .map_err(|error| PeerError::Decode { segment, error })?;
        match body {
            // USERID gets no response.
            Body::UserId(uid) => {
                self.apply_user_id(&uid);
                Ok(true)
            }
            Body::ConnAuth(caut) => {
                self.apply_conn_auth(&caut, frame.header.coding());
                // Acknowledge with a header-only STATUS. The result of the password check is reported in the
                // reply to MQCONN.
                let to = Address::from_header(&frame.header);
                cx.shared.outbound.send_control(
                    to,
                    SegmentType::STATUS,
                    ControlFlags1::REQUEST_ACCEPTED,
                    &[],
                );
                Ok(false)
            }
            _ if segment == SegmentType::SECURITY => {
                let data = crate::security::decode(frame)?;
                if cx.shared.has_exits {
                    cx.shared.events.push_back(Event::Security(data).into());
                } else {
                    // The channel has no security exit, so end the exchange immediately.
                    let to = Address::from_header(&frame.header);
                    cx.shared.outbound.send_control(to, SegmentType::STATUS, ControlFlags1::empty(), &[]);
                }
                Ok(false)
            }
            _ => Err(unexpected(segment, "before MQCONN")),
        }
    }

    fn apply_user_id(&mut self, uid: &UserIdData) {
        if self.has_conn_auth {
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

    fn apply_conn_auth(&mut self, caut: &ConnAuth, coding: Coding) {
        self.has_conn_auth = true;
        self.user = decode_credential(&caut.user_id, coding.ccsid).into_owned();
        let password = decode_credential(caut.cleartext_password(), password_ccsid(coding.ccsid));
        self.password = (!password.is_empty()).then(|| Password::new(password.as_bytes()));
    }
}

/// Returns `true` for the segment types that carry credentials.
pub(super) fn is_credentials_segment(segment: SegmentType) -> bool {
    matches!(segment, SegmentType::USERID | SegmentType::CONAUTH_INFO)
}
