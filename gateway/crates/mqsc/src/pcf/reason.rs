//! Maps errors to PCF reason codes.

use mq_wire::Reason;
use mq_wire::pcf::ParameterId;

use super::CommandError;
use crate::amq::Amq;
use crate::kind::{Kinds, Namespace, ObjectKind};
use crate::outcome::Refusal;
use crate::table::{Row, row};
use crate::value::ValueError;
use crate::words::Attribute;

/// The channel attributes that have their own reason codes. The first code is for an invalid value, and the
/// second for a channel type that lacks the attribute.
const CHANNEL_ATTRIBUTE_REASONS: &[(Attribute, Reason, Reason)] = {
    use Attribute::*;
    use Reason as R;
    const OTHER: Reason = Reason::CCF_WRONG_CHANNEL_TYPE;
    &[
        (BATCHINT, R::CCF_BATCH_INT_ERROR, R::CCF_BATCH_INT_WRONG_TYPE),
        (BATCHSZ, R::CCF_BATCH_SIZE_ERROR, OTHER),
        (CONNAME, R::CCF_CONN_NAME_ERROR, OTHER),
        (CONVERT, R::CCF_DATA_CONV_VALUE_ERROR, OTHER),
        (DISCINT, R::CCF_DISC_INT_ERROR, R::CCF_DISC_INT_WRONG_TYPE),
        (HBINT, R::CCF_HB_INTERVAL_ERROR, R::CCF_HB_INTERVAL_WRONG_TYPE),
        (KAINT, R::CCF_KEEP_ALIVE_INT_ERROR, OTHER),
        (LONGRTY, R::CCF_LONG_RETRY_ERROR, R::CCF_LONG_RETRY_WRONG_TYPE),
        (LONGTMR, R::CCF_LONG_TIMER_ERROR, R::CCF_LONG_TIMER_WRONG_TYPE),
        (MAXINST, R::CCF_MAX_INSTANCES_ERROR, OTHER),
        (MAXINSTC, R::CCF_MAX_INSTS_PER_CLNT_ERR, OTHER),
        (MAXMSGL, R::CCF_MAX_MSG_LENGTH_ERROR, OTHER),
        (MCANAME, R::CCF_MCA_NAME_ERROR, R::CCF_MCA_NAME_WRONG_TYPE),
        (MCATYPE, R::CCF_MCA_TYPE_ERROR, OTHER),
        (MREXIT, R::CCF_MR_EXIT_NAME_ERROR, R::CCF_MR_EXIT_NAME_WRONG_TYPE),
        (MRRTY, R::CCF_MR_COUNT_ERROR, R::CCF_MR_COUNT_WRONG_TYPE),
        (MRTMR, R::CCF_MR_INTERVAL_ERROR, R::CCF_MR_INTERVAL_WRONG_TYPE),
        (MSGEXIT, R::CCF_MSG_EXIT_NAME_ERROR, OTHER),
        (NETPRTY, R::CCF_NET_PRIORITY_ERROR, R::CCF_NET_PRIORITY_WRONG_TYPE),
        (NPMSPEED, R::CCF_NPM_SPEED_ERROR, R::CCF_NPM_SPEED_WRONG_TYPE),
        (PUTAUT, R::CCF_PUT_AUTH_ERROR, R::CCF_PUT_AUTH_WRONG_TYPE),
        (RCVEXIT, R::CCF_RCV_EXIT_NAME_ERROR, OTHER),
        (SCYEXIT, R::CCF_SEC_EXIT_NAME_ERROR, OTHER),
        (SENDEXIT, R::CCF_SEND_EXIT_NAME_ERROR, OTHER),
        (SEQWRAP, R::CCF_SEQ_NUMBER_WRAP_ERROR, OTHER),
        (SHARECNV, R::CCF_SHARING_CONVS_ERROR, R::CCF_SHARING_CONVS_TYPE),
        (SHORTRTY, R::CCF_SHORT_RETRY_ERROR, R::CCF_SHORT_RETRY_WRONG_TYPE),
        (SHORTTMR, R::CCF_SHORT_TIMER_ERROR, R::CCF_SHORT_TIMER_WRONG_TYPE),
        (SSLCAUTH, R::CCF_SSL_CLIENT_AUTH_ERROR, OTHER),
        (SSLCIPH, R::CCF_SSL_CIPHER_SPEC_ERROR, OTHER),
        (SSLPEER, R::CCF_SSL_PEER_NAME_ERROR, OTHER),
        (TRPTYPE, R::CCF_XMIT_PROTOCOL_TYPE_ERR, OTHER),
        (XMITQ, R::CCF_XMIT_Q_NAME_ERROR, R::CCF_XMIT_Q_NAME_WRONG_TYPE),
    ]
};

/// Returns the reason code for an invalid attribute value.
pub(super) fn invalid_value_reason(kind: ObjectKind, attribute: Attribute, error: &ValueError) -> Reason {
    if kind.is_channel()
        && let Some((_, reason, _)) =
            CHANNEL_ATTRIBUTE_REASONS.iter().find(|(attribute_id, ..)| *attribute_id == attribute)
    {
        return *reason;
    }
    match error {
        ValueError::Length { .. } => Reason::CCF_CFST_STRING_LENGTH_ERR,
        ValueError::Name(_) => Reason::CCF_OBJECT_NAME_ERROR,
        ValueError::TooMany { .. } => Reason::CCF_CFSL_COUNT_ERROR,
        _ => Reason::CCF_ATTR_VALUE_ERROR,
    }
}

/// Returns the reason code for an attribute that only other channel types have.
pub(super) fn wrong_channel_type_reason(kind: ObjectKind, selector: i32) -> Option<Reason> {
    let has_selector = |attribute| {
        Kinds::CHANNELS
            .iter()
            .filter_map(|kind| row(kind, attribute))
            .any(|row| row.selector() == Some(selector))
    };
    let found = CHANNEL_ATTRIBUTE_REASONS
        .iter()
        .filter(|_| kind.is_channel())
        .find(|(attribute, ..)| has_selector(*attribute));
    found.map(|(.., reason)| *reason)
}

/// Converts a queue manager's refusal to a PCF error.
pub(super) fn refusal_to_error(refusal: &Refusal) -> CommandError {
    let attribute_id = |kind: ObjectKind, attribute| {
        let id = row(kind, attribute).and_then(Row::selector);
        id.map(|id| (ParameterId::IACF_PARAMETER_ID, id))
    };
    let (reason, about) = match refusal {
        Refusal::NotFound { kind, .. } => (not_found(*kind), None),
        Refusal::NoneFound { kinds, .. } => {
            (kinds.iter().next().map_or(Reason::CCF_NONE_FOUND, not_found), None)
        }
        Refusal::Exists { kind, .. } if kind.is_channel() => (Reason::CCF_CHANNEL_ALREADY_EXISTS, None),
        Refusal::Exists { .. } => (Reason::CCF_OBJECT_ALREADY_EXISTS, None),
        Refusal::Unlike { .. } => (Reason::CCF_LIKE_OBJECT_WRONG_TYPE, None),
        Refusal::InUse { .. } => (Reason::CCF_OBJECT_OPEN, None),
        Refusal::NotEmpty { .. } => (Reason::Q_NOT_EMPTY, None),
        Refusal::Attribute { attribute, .. } => {
            let kind = ObjectKind::ALL.iter().find(|kind| attribute_id(**kind, *attribute).is_some());
            (Reason::CCF_ATTR_VALUE_ERROR, kind.and_then(|kind| attribute_id(*kind, *attribute)))
        }
        Refusal::Missing { kind, attribute, .. } => {
            let reason = match attribute {
                Attribute::CONNAME => Reason::CCF_MISSING_CONN_NAME,
                Attribute::XMITQ => Reason::CCF_XMIT_Q_NAME_ERROR,
                _ => Reason::CCF_PARM_MISSING,
            };
            (reason, attribute_id(*kind, *attribute))
        }
        Refusal::State { message, .. } => (amq_to_reason(*message), None),
        Refusal::Reason { reason, .. } => (*reason, None),
    };
    CommandError { reason, about }
}

fn not_found(kind: ObjectKind) -> Reason {
    match kind {
        ObjectKind::ChannelStatus => Reason::CCF_CHL_STATUS_NOT_FOUND,
        ObjectKind::ListenerStatus => Reason::CCF_LSTR_STATUS_NOT_FOUND,
        ObjectKind::ServiceStatus => Reason::CCF_SERV_STATUS_NOT_FOUND,
        ObjectKind::QueueHandle => Reason::CCF_Q_STATUS_NOT_FOUND,
        ObjectKind::Connection | ObjectKind::ConnectionHandle => Reason::CCF_CONNECTION_ID_ERROR,
        kind => match kind.namespace() {
            Namespace::Channel | Namespace::ClientChannel => Reason::CCF_CHANNEL_NOT_FOUND,
            Namespace::ChannelAuth => Reason::CCF_CHLAUTH_NOT_FOUND,
            Namespace::Authority => Reason::CCF_NONE_FOUND,
            _ => Reason::UNKNOWN_OBJECT_NAME,
        },
    }
}

/// Returns the reason code that corresponds to an AMQ message.
fn amq_to_reason(message: Amq) -> Reason {
    match message {
        Amq::LISTENER_ACTIVE => Reason::CCF_LISTENER_RUNNING,
        Amq::LISTENER_NOT_ACTIVE => Reason::CCF_LSTR_STATUS_NOT_FOUND,
        Amq::SERVICE_ACTIVE => Reason::CCF_SERVICE_RUNNING,
        Amq::SERVICE_NOT_ACTIVE => Reason::CCF_SERV_STATUS_NOT_FOUND,
        Amq::CHANNEL_IN_USE => Reason::CCF_CHANNEL_IN_USE,
        Amq::CHANNEL_NOT_ACTIVE => Reason::CCF_CHANNEL_NOT_ACTIVE,
        Amq::CHANNEL_AUTH_EXISTS => Reason::CCF_CHLAUTH_ALREADY_EXISTS,
        Amq::CHANNEL_AUTH_NOT_FOUND => Reason::CCF_CHLAUTH_NOT_FOUND,
        Amq::NOT_AUTHORIZED => Reason::NOT_AUTHORIZED,
        // Report an unimplemented operation as IBM MQ reports a missing channel initiator.
        Amq::NO_EFFECT_YET => Reason::CCF_CHANNEL_INITIATOR_ERROR,
        _ => Reason::CCF_COMMAND_FAILED,
    }
}
