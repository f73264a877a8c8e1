package mqe.device;

/** The database or the download directory failed, or the database belongs to another device. */
public final class StorageException extends DeviceException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates the exception, for implementations of {@link Storage}.
     *
     * @param message what failed
     * @param cause the database's own exception, or null
     */
    public StorageException(String message, Throwable cause) {
        super(message, cause);
    }
}
