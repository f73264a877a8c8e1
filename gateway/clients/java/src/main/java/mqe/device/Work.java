package mqe.device;

/**
 * The application's work in {@link Device#transaction}.
 *
 * @param <E> the checked exception that the work can throw
 */
public interface Work<E extends Exception> {
    /**
     * Changes the application's data and sends messages.
     *
     * @param transaction commits when this method returns
     * @throws E to roll back
     * @throws StorageException if the database fails, with the same effect
     */
    void run(Transaction transaction) throws E, StorageException;
}
