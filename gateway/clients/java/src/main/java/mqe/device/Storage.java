package mqe.device;

import java.util.List;

/**
 * The application's SQLite database, in which the library keeps tables with the prefix {@code mqe_}.
 *
 * <p>A device calls these methods from several threads, but runs one transaction at a time, and each on a single thread.
 * Arguments and columns are {@code String}, {@code Long} (or another {@code Number}), {@code byte[]} or null.
 * A failure must have the database's own exception as its cause, by which the device recognises a full or busy database.
 */
public interface Storage {
    /**
     * Starts a write transaction.
     *
     * @throws StorageException if the database fails
     */
    void begin() throws StorageException;

    /**
     * Commits the transaction, which must survive a power loss once this method returns.
     *
     * @throws StorageException if the database fails; the device then calls {@link #rollback}
     */
    void commit() throws StorageException;

    /**
     * Rolls the transaction back.
     *
     * @throws StorageException if the database fails
     */
    void rollback() throws StorageException;

    /**
     * Runs a statement that returns no rows.
     *
     * @param sql the statement
     * @param arguments the values of its {@code ?} placeholders
     * @throws StorageException if the database fails
     */
    void execute(String sql, Object... arguments) throws StorageException;

    /**
     * Runs a query.
     *
     * @param sql the query
     * @param arguments the values of its {@code ?} placeholders
     * @return the columns of each row
     * @throws StorageException if the database fails
     */
    List<Object[]> query(String sql, String... arguments) throws StorageException;
}
