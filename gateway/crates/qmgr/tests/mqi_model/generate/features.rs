//! Switches that select which features the generated calls exercise.

macro_rules! features {
    ($($name:ident $on:literal, $what:literal;)+) => {
        /// The features that a run may exercise. Features that the queue manager does not implement can be
        /// turned off.
        #[derive(Clone, Copy, Debug)]
        pub(crate) struct Features { $(#[doc = $what] pub(crate) $name: bool,)+ }

        impl Features {
            /// All features that the model implements.
            pub(crate) const ALL: Self = Self { $($name: true,)+ };
            /// The features that the queue manager implements.
            pub(crate) const IMPLEMENTED: Self = Self { $($name: $on,)+ };

            /// Applies a list of changes: `groups` or `+groups` enables a feature, `-groups` disables it, and
            /// `all` enables every feature.
            pub(crate) fn changed(mut self, text: &str) -> Self {
                for word in text.split([',', ' ']).filter(|word| !word.is_empty()) {
                    let on = !word.starts_with('-');
                    match word.trim_start_matches(['+', '-']) {
                        "all" => { $(self.$name = on;)+ }
                        $(stringify!($name) => self.$name = on,)+
                        other => panic!("no feature {other}"),
                    }
                }
                self
            }
        }
    };
}

features! {
    expiry true, "messages that expire";
    coa true, "confirm-on-arrival reports";
    cod true, "confirm-on-delivery reports";
    expirations true, "expiry reports";
    groups true, "puts of groups, with and without logical order";
    segments true, "puts of segments, with and without logical order";
    group_matches true, "gets that match on group id, sequence number and offset";
    logical true, "gets and browses in logical order, MQGMO_ALL_MSGS_AVAILABLE";
    complete true, "MQGMO_COMPLETE_MSG, MQGMO_ALL_SEGMENTS_AVAILABLE";
    locks true, "MQGMO_LOCK and MQGMO_UNLOCK";
    expiry_of_locked true, "advancing the clock while a message is locked";
    marks true, "browse marks";
    truncation true, "buffers that are too small";
    first_truncated true, "MQGMO_BROWSE_FIRST with a buffer that is too small";
    tokens true, "MQMO_MATCH_MSG_TOKEN";
    dynamic true, "dynamic queues";
    foreign_delete true, "MQCO_DELETE of a temporary queue by a handle that did not create it";
    deleted_delete true, "MQCO_DELETE of a queue that is already deleted";
    aliases true, "alias queues";
    remotes true, "remote definitions and transmission queues";
    waits true, "gets that wait";
    contexts true, "setting, passing and saving context";
    inhibits true, "MQSET of InhibitGet and InhibitPut";
    commands true, "CLEAR and DELETE of queues";
    moves true, "compaction, which moves messages";
    crashes true, "queue manager crashes";
    wrong true, "invalid calls";
}
