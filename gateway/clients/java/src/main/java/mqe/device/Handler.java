package mqe.device;

/**
 * The application's work for each received message.
 *
 * @param <E> the checked exception that the work can throw
 */
public interface Handler<E extends Exception> {
    /**
     * Handles a message within a transaction. Effects outside the database can be repeated after a crash.
     * After a failure that a full or busy database has caused, the device rolls back and calls this method again.
     *
     * @param message the message
     * @param transaction commits when this method returns
     * @throws E to roll back, leave the message unconfirmed, and stop {@link Device#run}
     * @throws StorageException if the database fails otherwise, with the same effect
     */
    void handle(Message message, Transaction transaction) throws E, StorageException;
}
