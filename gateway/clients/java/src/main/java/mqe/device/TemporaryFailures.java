package mqe.device;

/** Records that a storage was full or busy on this thread, because a handler may catch the exception. */
final class TemporaryFailures implements AutoCloseable {
    private static final ThreadLocal<TemporaryFailures> ACTIVE = new ThreadLocal<>();

    private StorageException latest;
    private StorageException ofOtherConnection;

    private TemporaryFailures() {
    }

    /** Starts recording, until {@link #close}. */
    static TemporaryFailures watch() {
        TemporaryFailures failures = new TemporaryFailures();
        ACTIVE.set(failures);
        return failures;
    }

    /** Records a failure if it is temporary, and returns it. */
    static StorageException note(StorageException failure) {
        TemporaryFailures active = ACTIVE.get();
        if (active != null && StorageFailures.isTemporary(failure)) {
            active.latest = failure;
        }
        return failure;
    }

    /** Records that another connection was busy, which may have waited for the device's transaction. */
    static void noteOtherConnection(StorageException failure) {
        TemporaryFailures active = ACTIVE.get();
        if (active != null) {
            active.ofOtherConnection = failure;
        }
    }

    /** Returns whether the device's own connection has waited for another one with the same cache. */
    boolean hasSharedCacheLock() {
        return StorageFailures.isSharedCacheLock(latest);
    }

    void rethrowOfOtherConnection() throws StorageException {
        if (ofOtherConnection != null) {
            throw ofOtherConnection;
        }
    }

    /** Throws the latest failure, if there is one. */
    void rethrow() throws StorageException {
        if (latest != null) {
            throw latest;
        }
    }

    @Override
    public void close() {
        ACTIVE.remove();
    }
}
