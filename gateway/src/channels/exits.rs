//! Lists the exits that a channel definition names and those that are available, and batches their input.
//! `mqe_exits::channel` runs them.

use std::pin::pin;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use mqe_exits::Registry;
use mqe_exits::channel::{ExitPoint, NamedExit};
use mqsc::{Attribute, Attributes};
use qmgr::ExitNames;

use crate::net::Pipe;

/// The number of bytes collected for one call to the exits' thread. Each call costs two context switches.
pub(super) const EXIT_CALL_BYTES: usize = 256 * 1024;

/// Each exit point with its name and data attributes, in the order in which exits start.
const POINTS: [(ExitPoint, Attribute, Attribute); 5] = [
    (ExitPoint::Security, Attribute::SCYEXIT, Attribute::SCYDATA),
    (ExitPoint::Message, Attribute::MSGEXIT, Attribute::MSGDATA),
    (ExitPoint::Send, Attribute::SENDEXIT, Attribute::SENDDATA),
    (ExitPoint::Receive, Attribute::RCVEXIT, Attribute::RCVDATA),
    (ExitPoint::Retry, Attribute::MREXIT, Attribute::MRDATA),
];

/// Returns the exits that a channel definition names. Names and data are paired by position.
pub(crate) fn named_exits(attributes: &Attributes) -> Vec<NamedExit> {
    let at = |(point, names, data)| {
        let pairs = attributes.texts(names).zip(attributes.texts(data).chain(std::iter::repeat("")));
        pairs.map(move |(name, data)| NamedExit { point, name: name.to_owned(), data: data.to_owned() })
    };
    POINTS.into_iter().flat_map(at).filter(|exit| !exit.name.is_empty()).collect()
}

/// Returns the available exit names, which DEFINE and START validate against.
pub(crate) fn exit_names(registry: &Registry) -> ExitNames {
    let points = POINTS
        .map(|(point, names, _)| (point, names))
        .into_iter()
        .chain([(ExitPoint::AutoDefinition, Attribute::CHADEXIT)]);
    let kinds = |point| registry.kinds_at(point).into_iter().map(str::to_owned).collect();
    ExitNames(points.map(|(point, attribute)| (attribute, kinds(point))).collect())
}

/// Appends the socket's available input to `bytes`. Never suspends, so the caller's read stays cancel safe.
/// After an error, the pipe's next read returns the end of the stream.
pub(super) async fn append_available(mut bytes: Bytes, pipe: &mut Pipe) -> Bytes {
    while bytes.len() < EXIT_CALL_BYTES {
        let ready = std::future::poll_fn(|context| Poll::Ready(pin!(pipe.read()).poll(context))).await;
        let Poll::Ready(Ok(Some(more))) = ready else { break };
        let mut all = BytesMut::from(bytes);
        all.extend_from_slice(&more);
        bytes = all.freeze();
    }
    bytes
}
