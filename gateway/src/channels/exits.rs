//! Which exits a definition names, and which there are. Running them is `mqe_exits::channel`'s.

use mqe_exits::Registry;
use mqe_exits::channel::{ExitPoint, NamedExit};
use mqsc::{Attribute, Attributes};
use qmgr::ExitNames;

/// Each point of a channel with the attributes for names and data, in the order in which exits start.
const POINTS: [(ExitPoint, Attribute, Attribute); 5] = [
    (ExitPoint::Security, Attribute::SCYEXIT, Attribute::SCYDATA),
    (ExitPoint::Message, Attribute::MSGEXIT, Attribute::MSGDATA),
    (ExitPoint::Send, Attribute::SENDEXIT, Attribute::SENDDATA),
    (ExitPoint::Receive, Attribute::RCVEXIT, Attribute::RCVDATA),
    (ExitPoint::Retry, Attribute::MREXIT, Attribute::MRDATA),
];

/// The exits of a channel. Names and data go together by their positions.
pub(crate) fn named_exits(attributes: &Attributes) -> Vec<NamedExit> {
    let at = |(point, names, data)| {
        let pairs = attributes.texts(names).zip(attributes.texts(data).chain(std::iter::repeat("")));
        pairs.map(move |(name, data)| NamedExit { point, name: name.to_owned(), data: data.to_owned() })
    };
    POINTS.into_iter().flat_map(at).filter(|exit| !exit.name.is_empty()).collect()
}

/// What DEFINE and START check against.
pub(crate) fn exit_names(registry: &Registry) -> ExitNames {
    let points = POINTS
        .map(|(point, names, _)| (point, names))
        .into_iter()
        .chain([(ExitPoint::AutoDefinition, Attribute::CHADEXIT)]);
    let kinds = |point| registry.kinds_at(point).into_iter().map(str::to_owned).collect();
    ExitNames(points.map(|(point, attribute)| (attribute, kinds(point))).collect())
}
