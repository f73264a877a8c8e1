//! Samples of PCF commands, responses and events. The last sample contains every parameter type.

use bytes::Bytes;

use super::SampleCollector;
use crate::pcf::{
    CommandId, Control, Header, Message, Operator, Parameter, ParameterId, ParameterValue, Type,
};
use crate::{Ccsid, CompCode, Reason};

pub(super) fn add(list: &mut SampleCollector<'_>) {
    let names = ["PCF command", "PCF answer", "PCF event", "PCF with every structure"];
    for (name, message) in names.into_iter().zip(commands()) {
        let coding = list.coding;
        list.add(
            name,
            |writer| writer.raw(&message.encode(coding)),
            |bytes, coding| {
                let message = Message::decode(coding, bytes).map_err(|error| error.error)?;
                Ok(message.encode(coding).to_vec())
            },
        );
    }
}

/// Returns one PCF message of each kind.
pub fn commands() -> [Message; 4] {
    let command = Message {
        header: Header::command(CommandId::INQUIRE_Q),
        parameters: vec![
            Parameter::text(ParameterId::CA_Q_NAME, "ORDERS.*"),
            Parameter::ints(ParameterId::IACF_Q_ATTRS, [ParameterId::IACF_ALL.0]),
        ],
    };
    let response = Message {
        header: Header {
            control: Control::NotLast,
            ..Header::response(CommandId::INQUIRE_Q_NAMES, CompCode::OK, Reason::NONE)
        },
        parameters: vec![
            Parameter::texts(ParameterId::CACF_Q_NAMES, ["ORDERS.IN", "Q"]),
            Parameter::ints(ParameterId::IACF_Q_TYPES, [1, 1]),
        ],
    };
    let event = Message {
        header: Header::event(CommandId::PERFM_EVENT, Reason::Q_FULL),
        parameters: vec![
            Parameter::text(ParameterId::CA_Q_MGR_NAME, "QM1"),
            Parameter::text(ParameterId::CA_BASE_OBJECT_NAME, "ORDERS.IN"),
            Parameter::int(ParameterId::IA_HIGH_Q_DEPTH, 5_000),
        ],
    };
    [command, response, event, all_parameter_types()]
}

fn all_parameter_types() -> Message {
    let parameter = |id, value| Parameter { id, value };
    let blob = Bytes::from_static(&[1, 2, 3, 4, 5]);
    let inner = Parameter::group(ParameterId::GACF_MQMD, [Parameter::int(ParameterId::IACF_PRIORITY, 5)]);
    let group = vec![
        Parameter::text(ParameterId::CA_Q_NAME, "Q1"),
        inner,
        parameter(ParameterId::IAMO64_GET_BYTES, ParameterValue::Int64(1 << 40)),
        parameter(ParameterId::IAMO64_Q_TIME_AVG, ParameterValue::Int64List(vec![1, -2])),
    ];
    let (text, ccsid) = ("Q*".to_owned(), Ccsid(37));
    let filter = ParameterValue::TextFilter { operator: Operator::LIKE, text, ccsid };
    let depth = ParameterValue::IntFilter { operator: Operator::GREATER, value: 10 };
    let connection = ParameterValue::BytesFilter { operator: Operator::EQUAL, bytes: blob.clone() };
    let texts = ["eins", "zwei"].map(str::to_owned).to_vec();
    let parameters = vec![
        Parameter::int(ParameterId::IAMO_OBJECT_COUNT, 1),
        Parameter::ints(ParameterId::IAMO_OPENS, [1, 2, 3]),
        parameter(ParameterId::CA_NAMES, ParameterValue::TextList { texts, ccsid: Ccsid::UTF_16 }),
        Parameter::bytes(ParameterId::BACF_CONNECTION_ID, blob),
        Parameter::group(ParameterId::GACF_Q_STATISTICS_DATA, group),
        parameter(ParameterId::CA_Q_NAME, filter),
        parameter(ParameterId::IA_CURRENT_Q_DEPTH, depth),
        parameter(ParameterId::BACF_CONNECTION_ID, connection),
        Parameter::group(ParameterId::GACF_COMMAND_DATA, []),
    ];
    let header =
        Header { message_type: Type::STATISTICS, version: 3, ..Header::command(CommandId::STATISTICS_Q) };
    Message { header, parameters }
}
