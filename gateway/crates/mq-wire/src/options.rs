//! Option flags for MQI calls and the message descriptor. Unknown bits are preserved so that errors can
//! report them.

flags! {
    /// MQOO_*, options of MQOPEN.
    OpenOptions(u32) {
        /// Open for getting, with the queue's default share option.
        INPUT_AS_Q_DEF = 0x1;
        /// Open for getting, shared with other handles.
        INPUT_SHARED = 0x2;
        /// Open for getting, with exclusive access.
        INPUT_EXCLUSIVE = 0x4;
        /// Open for browsing.
        BROWSE = 0x8;
        /// Open for putting.
        OUTPUT = 0x10;
        /// Inquire attributes.
        INQUIRE = 0x20;
        /// Set attributes.
        SET = 0x40;
        /// Save the context of retrieved messages.
        SAVE_ALL_CONTEXT = 0x80;
        /// Allow passing the identity context.
        PASS_IDENTITY_CONTEXT = 0x100;
        /// Allow passing all context.
        PASS_ALL_CONTEXT = 0x200;
        /// Allow setting the identity context.
        SET_IDENTITY_CONTEXT = 0x400;
        /// Allow setting all context.
        SET_ALL_CONTEXT = 0x800;
        /// Use the authority of another user.
        ALTERNATE_USER_AUTHORITY = 0x1000;
        /// Fail when the queue manager quiesces.
        FAIL_IF_QUIESCING = 0x2000;
        /// Bind to a cluster destination when the queue is opened.
        BIND_ON_OPEN = 0x4000;
        /// Choose a cluster destination on each put.
        BIND_NOT_FIXED = 0x8000;
        /// Only resolve the names.
        RESOLVE_NAMES = 0x1_0000;
        /// Co-operate in browsing.
        CO_OP = 0x2_0000;
        /// Return the resolved local queue name.
        RESOLVE_LOCAL_Q = 0x4_0000;
        /// Disable read-ahead.
        NO_READ_AHEAD = 0x8_0000;
        /// Enable read-ahead.
        READ_AHEAD = 0x10_0000;
        /// No multicast.
        NO_MULTICAST = 0x20_0000;
        /// Bind all messages of a group to the same cluster destination.
        BIND_ON_GROUP = 0x40_0000;
    }
    /// MQCO_*, options of MQCLOSE.
    CloseOptions(u32) {
        /// Delete the queue if it is empty.
        DELETE = 0x1;
        /// Delete the queue and its messages.
        DELETE_PURGE = 0x2;
        /// Keep the subscription.
        KEEP_SUB = 0x4;
        /// Remove the subscription.
        REMOVE_SUB = 0x8;
        /// Deliver read-ahead messages before closing.
        QUIESCE = 0x20;
    }
    /// MQPMO_*, options of MQPUT.
    PutOptions(u32) {
        /// Put within the unit of work.
        SYNCPOINT = 0x2;
        /// Put outside the unit of work.
        NO_SYNCPOINT = 0x4;
        /// Use the default context.
        DEFAULT_CONTEXT = 0x20;
        /// Generate a new MsgId.
        NEW_MSG_ID = 0x40;
        /// Generate a new CorrelId.
        NEW_CORREL_ID = 0x80;
        /// Pass the identity context of another handle.
        PASS_IDENTITY_CONTEXT = 0x100;
        /// Pass all context of another handle.
        PASS_ALL_CONTEXT = 0x200;
        /// The caller sets identity context.
        SET_IDENTITY_CONTEXT = 0x400;
        /// The caller sets all context.
        SET_ALL_CONTEXT = 0x800;
        /// Use the authority of another user.
        ALTERNATE_USER_AUTHORITY = 0x1000;
        /// Fail when the queue manager quiesces.
        FAIL_IF_QUIESCING = 0x2000;
        /// Attach no context to the message.
        NO_CONTEXT = 0x4000;
        /// Put groups and segments in logical order.
        LOGICAL_ORDER = 0x8000;
        /// Do not wait for the queue manager's reply.
        ASYNC_RESPONSE = 0x1_0000;
        /// Wait for the queue manager's reply.
        SYNC_RESPONSE = 0x2_0000;
        /// Return the resolved local queue name.
        RESOLVE_LOCAL_Q = 0x4_0000;
        /// Warn if no subscription matches.
        WARN_IF_NO_SUBS_MATCHED = 0x8_0000;
        /// Retain the publication.
        RETAIN = 0x20_0000;
        /// The descriptor is output only.
        MD_FOR_OUTPUT_ONLY = 0x80_0000;
        /// Publish on this queue manager only.
        SCOPE_QMGR = 0x400_0000;
        /// Omit the reply-to fields from publications.
        SUPPRESS_REPLYTO = 0x800_0000;
        /// Do not deliver to the publisher's own subscriptions.
        NOT_OWN_SUBS = 0x1000_0000;
    }
    /// MQGMO_*, options of MQGET.
    GetOptions(u32) {
        /// Wait for a message.
        WAIT = 0x1;
        /// Get within the unit of work.
        SYNCPOINT = 0x2;
        /// Get outside the unit of work.
        NO_SYNCPOINT = 0x4;
        /// Set a signal.
        SET_SIGNAL = 0x8;
        /// Browse from the start.
        BROWSE_FIRST = 0x10;
        /// Browse the next message.
        BROWSE_NEXT = 0x20;
        /// Accept a message that exceeds the buffer, and truncate it.
        ACCEPT_TRUNCATED_MSG = 0x40;
        /// Exclude this message from a backout.
        MARK_SKIP_BACKOUT = 0x80;
        /// Get the message under the browse cursor.
        MSG_UNDER_CURSOR = 0x100;
        /// Lock the browsed message.
        LOCK = 0x200;
        /// Unlock the locked message.
        UNLOCK = 0x400;
        /// Browse the message under the cursor again.
        BROWSE_MSG_UNDER_CURSOR = 0x800;
        /// Get within the unit of work only if the message is persistent.
        SYNCPOINT_IF_PERSISTENT = 0x1000;
        /// Fail when the queue manager quiesces.
        FAIL_IF_QUIESCING = 0x2000;
        /// Convert the data.
        CONVERT = 0x4000;
        /// Get groups and segments in logical order.
        LOGICAL_ORDER = 0x8000;
        /// Return only complete logical messages.
        COMPLETE_MSG = 0x1_0000;
        /// Return a message only if its whole group is available.
        ALL_MSGS_AVAILABLE = 0x2_0000;
        /// Return a segment only if all segments of its message are available.
        ALL_SEGMENTS_AVAILABLE = 0x4_0000;
        /// Mark the browsed message for this handle.
        MARK_BROWSE_HANDLE = 0x10_0000;
        /// Mark the browsed message for all co-operating handles.
        MARK_BROWSE_CO_OP = 0x20_0000;
        /// Remove the co-operative browse mark.
        UNMARK_BROWSE_CO_OP = 0x40_0000;
        /// Remove this handle's browse mark.
        UNMARK_BROWSE_HANDLE = 0x80_0000;
        /// Browse only unmarked messages.
        UNMARKED_BROWSE_MSG = 0x100_0000;
        /// Return properties in an MQRFH2 header.
        PROPERTIES_FORCE_MQRFH2 = 0x200_0000;
        /// Do not return properties.
        NO_PROPERTIES = 0x400_0000;
        /// Return properties in the message handle.
        PROPERTIES_IN_HANDLE = 0x800_0000;
        /// Return properties in the form that older applications expect.
        PROPERTIES_COMPATIBILITY = 0x1000_0000;
    }
    /// MQMO_*, the fields that a message must match in MQGET.
    MatchOptions(u32) {
        /// Match the MsgId.
        MSG_ID = 0x1;
        /// Match the CorrelId.
        CORREL_ID = 0x2;
        /// Match the GroupId.
        GROUP_ID = 0x4;
        /// Match the sequence number.
        MSG_SEQ_NUMBER = 0x8;
        /// Match the segment offset.
        OFFSET = 0x10;
        /// Match the message token.
        MSG_TOKEN = 0x20;
    }
    /// MQRO_*, the requested reports.
    ReportOptions(u32) {
        /// Positive action notification.
        PAN = 0x1;
        /// Negative action notification.
        NAN = 0x2;
        /// Copy the CorrelId to the report.
        PASS_CORREL_ID = 0x40;
        /// Copy the MsgId to the report.
        PASS_MSG_ID = 0x80;
        /// Confirm on arrival.
        COA = 0x100;
        /// Confirm on arrival with data.
        COA_WITH_DATA = 0x300;
        /// Confirm on arrival with full data.
        COA_WITH_FULL_DATA = 0x700;
        /// Confirm on delivery.
        COD = 0x800;
        /// Confirm on delivery with data.
        COD_WITH_DATA = 0x1800;
        /// Confirm on delivery with full data.
        COD_WITH_FULL_DATA = 0x3800;
        /// Copy the discard option and the remaining expiry to the report.
        PASS_DISCARD_AND_EXPIRY = 0x4000;
        /// Report the expiry.
        EXPIRATION = 0x20_0000;
        /// Report the expiry with data.
        EXPIRATION_WITH_DATA = 0x60_0000;
        /// Report the expiry with full data.
        EXPIRATION_WITH_FULL_DATA = 0xE0_0000;
        /// Report an exception.
        EXCEPTION = 0x100_0000;
        /// Report an exception with data.
        EXCEPTION_WITH_DATA = 0x300_0000;
        /// Report an exception with full data.
        EXCEPTION_WITH_FULL_DATA = 0x700_0000;
        /// Discard the message if it cannot be delivered.
        DISCARD_MSG = 0x800_0000;
    }
    /// MQMF_*, message flags.
    MessageFlags(u32) {
        /// Segmentation is allowed.
        SEGMENTATION_ALLOWED = 0x1;
        /// The message is a segment.
        SEGMENT = 0x2;
        /// The message is the last segment.
        LAST_SEGMENT = 0x4;
        /// The message is in a group.
        MSG_IN_GROUP = 0x8;
        /// The message is the last in its group.
        LAST_MSG_IN_GROUP = 0x10;
    }
    /// MQCNO_*, options of MQCONNX.
    ConnectOptions(u32) {
        /// Run in the queue manager's process.
        FASTPATH_BINDING = 0x1;
        /// Request exclusive use of the connection tag within the queue manager. The connect fails if the tag
        /// is in use.
        SERIALIZE_CONN_TAG_Q_MGR = 0x2;
        /// Request exclusive use of the connection tag within the queue-sharing group. The connect fails if
        /// the tag is in use.
        SERIALIZE_CONN_TAG_QSG = 0x4;
        /// Request shared use of the connection tag within the queue manager. The connect fails if the tag is
        /// in use in another processing scope.
        RESTRICT_CONN_TAG_Q_MGR = 0x8;
        /// Request shared use of the connection tag within the queue-sharing group. The connect fails if the
        /// tag is in use in another processing scope or on another queue manager.
        RESTRICT_CONN_TAG_QSG = 0x10;
        /// One thread owns the connection.
        HANDLE_SHARE_NONE = 0x20;
        /// Threads share the connection and wait for each other.
        HANDLE_SHARE_BLOCK = 0x40;
        /// Threads share the connection, and calls fail while it is busy.
        HANDLE_SHARE_NO_BLOCK = 0x80;
        /// Shared binding.
        SHARED_BINDING = 0x100;
        /// Isolated binding.
        ISOLATED_BINDING = 0x200;
        /// Local binding.
        LOCAL_BINDING = 0x400;
        /// Client binding.
        CLIENT_BINDING = 0x800;
        /// Enable MQI accounting.
        ACCOUNTING_MQI_ENABLED = 0x1000;
        /// Disable MQI accounting.
        ACCOUNTING_MQI_DISABLED = 0x2000;
        /// Enable queue accounting.
        ACCOUNTING_Q_ENABLED = 0x4000;
        /// Disable queue accounting.
        ACCOUNTING_Q_DISABLED = 0x8000;
        /// Do not share the socket with other conversations.
        NO_CONV_SHARING = 0x1_0000;
        /// Every conversation may share the socket.
        ALL_CONVS_SHARE = 0x4_0000;
        /// Generate a connection tag.
        GENERATE_CONN_TAG = 0x20_0000;
        /// Reconnect to any queue manager.
        RECONNECT = 0x100_0000;
        /// Do not reconnect.
        RECONNECT_DISABLED = 0x200_0000;
        /// Reconnect to the same queue manager.
        RECONNECT_Q_MGR = 0x400_0000;
    }
}

impl MessageFlags {
    /// Returns whether the message is a segment, or a member of a message group.
    #[doc(hidden)]
    pub fn is_partial(self) -> bool {
        self.intersects(Self::SEGMENT | Self::LAST_SEGMENT | Self::MSG_IN_GROUP | Self::LAST_MSG_IN_GROUP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_names_of_set_flags() {
        let check = |bits: u32, expected: &[&str]| {
            assert_eq!(ReportOptions::from_bits_retain(bits).names(), expected, "{bits:#x}");
        };
        check(0, &[]);
        check(0x100, &["COA"]);
        check(0x3F00, &["COA_WITH_FULL_DATA", "COD_WITH_FULL_DATA"]);
        check(0x1F10, &["COA_WITH_FULL_DATA", "COD_WITH_DATA"]);
        check(0x20_0081, &["PAN", "PASS_MSG_ID", "EXPIRATION"]);
    }
}
