package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.logging.Level;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteCommitListener;
import org.sqlite.SQLiteConnection;

/** Uses the hooks of the driver org.xerial:sqlite-jdbc to make every statement fail once the device's transaction has ended. */
final class DriverHooks extends ProgressHandler implements SQLiteCommitListener {
    private final SQLiteConnection connection;
    private volatile boolean isWatching;
    private volatile boolean hasEnded;

    private DriverHooks(SQLiteConnection connection) {
        this.connection = connection;
    }

    /** Returns null for another driver's connection. The listener stays until the connection is closed. */
    static DriverHooks install(Connection connection) throws SQLException {
        if (!connection.isWrapperFor(SQLiteConnection.class)) {
            return null;
        }
        DriverHooks hooks = new DriverHooks(connection.unwrap(SQLiteConnection.class));
        // A driver that lacks this method must fail now, and not in a transaction.
        hooks.connection.getConnectionConfig();
        hooks.connection.addCommitListener(hooks);
        return hooks;
    }

    /** Tells the driver that a transaction is open. A failing setAutoCommit(false) would make a handler skip its work. */
    void watch() {
        hasEnded = false;
        isWatching = true;
        connection.getConnectionConfig().setAutoCommit(false);
    }

    /** Allows statements again. Returns whether the application has called setAutoCommit(true). */
    boolean unwatch() throws SQLException {
        boolean hasLeftManualMode = connection.getConnectionConfig().isAutoCommit();
        isWatching = false;
        connection.getConnectionConfig().setAutoCommit(true);
        if (hasEnded) {
            ProgressHandler.clearHandler(connection);
        }
        return hasLeftManualMode;
    }

    /** Returns whether the transaction that was last watched has ended meanwhile. */
    boolean hasEnded() {
        return hasEnded;
    }

    @Override
    public void onCommit() {
        onRollback();
    }

    @Override
    public void onRollback() {
        if (isWatching && !hasEnded) {
            hasEnded = true;
            try {
                ProgressHandler.setHandler(connection, 1, this);
            } catch (SQLException e) {
                Link.LOG.log(Level.WARNING, "cannot stop the statements after a rollback", e);
            }
        }
    }

    /** Interrupts a statement, which SQLite asks about before it changes anything. */
    @Override
    protected int progress() {
        return 1;
    }
}
