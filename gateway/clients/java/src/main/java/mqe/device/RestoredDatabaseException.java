package mqe.device;

/**
 * The gateway has seen a later state of the device than the database has.
 * The device stays stopped, even after a restart, until {@link Device#acceptRestore} is called.
 */
public final class RestoredDatabaseException extends DeviceException {
    private static final long serialVersionUID = 1L;

    /** What showed the restore. */
    final String evidence;

    RestoredDatabaseException(String evidence) {
        super("the database was restored or copied, or another program uses this device id: " + evidence
                + ". It may lack messages that were confirmed, and its outbox may hold puts that were sent."
                + " Put the latest database back or reconcile the data. In both cases, then call Device.acceptRestore once", null);
        this.evidence = evidence;
    }
}
