package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.URL;
import java.net.URLClassLoader;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.Arrays;
import java.util.Collections;
import java.util.EnumSet;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.UnaryOperator;
import java.util.logging.Level;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.sqlite.BusyHandler;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteConnection;
import org.sqlite.SQLiteLimits;

/** What JDBC programs do with transactions. */
class TransactionTest extends Fixture {
    private static final String ORDER = message("u1", "a", "Mq-Reply-To: Q");

    enum Misuse {
        AUTO_COMMIT, AUTO_COMMIT_WITH_ROLLBACK, CAUGHT_AUTO_COMMIT, COMMIT, ROLLBACK, SQL_BEGIN, SQL_COMMIT, SQL_ROLLBACK, STORAGE_COMMIT,
        CAUGHT_STORAGE_BEGIN, WRITE_AFTER_CAUGHT_ROLLBACK, RETRY_AFTER_ROLLBACK, CAUGHT_COMMIT, CAUGHT_ROLLBACK
    }

    /** A blocked COMMIT waits for this long. */
    @BeforeEach
    void shortenBusyTimeout() throws Exception {
        storage.query("PRAGMA busy_timeout = 10");
    }

    @ParameterizedTest
    @EnumSource
    void misuseCommitsNothing(Misuse misuse) throws Exception {
        Handler<SQLException> handler = (message, transaction) -> {
            record(message, transaction);
            perform(misuse);
            transaction.send("Q", OutgoingMessage.text("late"));
        };
        expectMisuse(handler);
        Message message = Message.of(new byte[1], Collections.emptyMap(), Collections.emptyMap());
        assertThrows(IllegalStateException.class, () -> device.transaction(transaction -> handler.handle(message, transaction)));
        assertItems(ledger());
        assertItems(device.pending(9));
        assertEquals(0, pragma("foreign_keys"));
        expectRecovery();
    }

    @ParameterizedTest
    @EnumSource
    void commitIsPreventedWhereTheApplicationEnforcesForeignKeys(Misuse misuse) throws Exception {
        storage.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines)");
        storage.execute("PRAGMA foreign_keys = ON");
        expectMisuse((message, transaction) -> {
            record(message, transaction);
            sql("WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) INSERT INTO lines SELECT i, NULL FROM n");
            perform(misuse);
        });
        expectRecovery();
        assertEquals(1, pragma("foreign_keys"));
        assertItems(storage.query("PRAGMA foreign_key_check"));
    }

    @ParameterizedTest
    @EnumSource
    void misuseCommitsNothingWithUnenforcedForeignKeysAndAnOpenQuery(Misuse misuse) throws Exception {
        storage.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines)");
        device.transaction(transaction -> storage.execute("INSERT INTO lines VALUES (1, 98), (2, 99)"));
        try (Statement statement = connection.createStatement(); ResultSet rows = statement.executeQuery("SELECT id FROM lines")) {
            assertTrue(rows.next());
            expectMisuse((message, transaction) -> {
                record(message, transaction);
                perform(misuse);
            });
        }
        expectRecovery();
    }

    @Test
    void workMayChangeTheSchemaAndAnotherConnectionMayHaveDoneSo() throws Exception {
        device.transaction(transaction -> sql("CREATE TABLE own (id)"));
        try (Connection other = DriverManager.getConnection(connection.getMetaData().getURL());
                Statement statement = other.createStatement()) {
            statement.execute("CREATE TABLE others (id)");
        }
        expectMisuse((message, transaction) -> {
            record(message, transaction);
            sql("CREATE TABLE third (id)");
            sql("COMMIT");
        });
        expectRecovery();
    }

    @ParameterizedTest
    @ValueSource(strings = {"setAutoCommit", "BEGIN", "BEGIN IMMEDIATE"})
    void handlerThatHidesTheErrorOfItsOwnTransactionDecidesNothing(String start) throws Exception {
        storage.execute("PRAGMA foreign_keys = ON");
        Handler<RuntimeException> ignore = (message, transaction) -> { };
        Handler<RuntimeException> reject = (message, transaction) -> transaction.reject(2110);
        Handler<RuntimeException> replace = (message, transaction) -> Integer.parseInt("without a cause");
        for (Handler<RuntimeException> reaction : Arrays.asList(ignore, reject, replace)) {
            expectMisuse((message, transaction) -> {
                try {
                    if (start.startsWith("BEGIN")) {
                        sql(start);
                    } else {
                        perform(Misuse.AUTO_COMMIT);
                    }
                    record(message, transaction);
                } catch (SQLException e) {
                    reaction.handle(message, transaction);
                }
            });
        }
        expectRecovery();
        assertItems(gateway.requests("/failed"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"ON", "OFF"})
    void hiddenErrorIsNoticedAfterOtherStatements(String foreignKeys) throws Exception {
        storage.execute("PRAGMA foreign_keys = " + foreignKeys);
        storage.execute("ATTACH ':memory:' AS other");
        expectMisuse((message, transaction) -> {
            record(message, transaction);
            assertThrows(SQLException.class, () -> sql("BEGIN IMMEDIATE"));
        });
        expectMisuse((message, transaction) -> {
            connection.setSavepoint();
            record(message, transaction);
            assertThrows(SQLException.class, connection::commit);
        });
        expectRecovery();
    }

    @ParameterizedTest
    @ValueSource(strings = {"ON", "OFF"})
    void hiddenErrorIsNoticedAlthoughTheHandlerGoesOn(String foreignKeys) throws Exception {
        storage.execute("PRAGMA foreign_keys = " + foreignKeys);
        Executable[] attempts = {
            () -> sql("BEGIN"), () -> sql("COMMIT"), connection::commit, () -> connection.createStatement().executeUpdate("BEGIN"),
            () -> connection.prepareStatement("/* comment */ BEGIN EXCLUSIVE").executeUpdate(),
            () -> CompletableFuture.supplyAsync(() -> assertThrows(SQLException.class, () -> sql("BEGIN"))).get(),
        };
        for (Executable attempt : attempts) {
            expectMisuse((message, transaction) -> {
                sql("WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000) INSERT INTO ledger SELECT i FROM n");
                try {
                    attempt.execute();
                } catch (Throwable hidden) {
                    Link.LOG.fine("the handler goes on");
                }
                sql("INSERT INTO ledger VALUES ('error')");
            });
        }
        expectRecovery();
    }

    @Test
    void driverWithoutHooksCommitsNothing() throws Exception {
        storage = new JdbcStorage(rewriting(sql -> sql));
        device = Device.open(options(gateway.url()), storage);
        for (Misuse misuse : EnumSet.complementOf(EnumSet.of(Misuse.RETRY_AFTER_ROLLBACK))) {
            expectMisuse((message, transaction) -> {
                record(message, transaction);
                perform(misuse);
            });
        }
        expectRecovery();
        send("the guard's own BEGIN is no misuse");
    }

    @ParameterizedTest
    @ValueSource(strings = {"DELETE FROM lines WHERE 0", "DELETE FROM lines", "PRAGMA defer_foreign_keys = OFF"})
    void sqlCommitIsBlockedWhateverPrecedesIt(String statement) throws Exception {
        storage.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines DEFERRABLE INITIALLY DEFERRED)");
        storage.execute("INSERT INTO lines VALUES (1, 9)");
        storage.execute("PRAGMA foreign_keys = ON");
        storage.query("PRAGMA locking_mode = EXCLUSIVE");
        Work<SQLException> work = transaction -> {
            sql("INSERT INTO ledger VALUES ('half')");
            sql(statement);
            assertThrows(SQLException.class, () -> sql("COMMIT"));
        };
        expectMisuse((message, transaction) -> work.run(transaction));
        assertThrows(IllegalStateException.class, () -> device.transaction(work));
        expectRecovery();
    }

    /** A helper that joined the open transaction would not undo its statements after an error. */
    @Test
    void helperThatChecksAutoCommitBeginsItsOwnTransaction() throws Exception {
        expectMisuse((message, transaction) -> {
            if (connection.getAutoCommit()) {
                connection.setAutoCommit(false);
            }
        });
        expectRecovery();
    }

    @Test
    void errorThatRollsBackKeepsAReusedStatement() throws Exception {
        storage.execute("CREATE TABLE customers (name NOT NULL ON CONFLICT ROLLBACK)");
        try (PreparedStatement insert = connection.prepareStatement("INSERT INTO customers VALUES (?)")) {
            insert.setString(1, null);
            assertThrows(SQLException.class, () -> device.transaction(transaction -> insert.executeUpdate()));
            insert.setString(1, "shop");
            device.transaction(transaction -> insert.executeUpdate());
        }
        assertEquals(1, storage.query("SELECT 1 FROM customers").size());
    }

    @Test
    void statementThatAFullDatabaseHasClosedIsNotTheMessagesFault() throws Exception {
        storage.query("PRAGMA max_page_count = 30");
        gateway.script("/next", ORDER);
        try (PreparedStatement insert = connection.prepareStatement("INSERT INTO ledger VALUES (ZEROBLOB(200000))")) {
            Handler<SQLException> handler = (message, transaction) -> insert.executeUpdate();
            assertTrue(assertThrows(IllegalStateException.class, () -> device.run(handler)).getMessage().contains("prepare it"));
        }
        expectRecovery();
        assertItems(gateway.requests("/failed"));
    }

    @Test
    void applicationsProgressHandlerAllowsNoWriteAfterARollback() throws Exception {
        expectMisuse((message, transaction) -> {
            assertThrows(SQLException.class, () -> sql("INSERT OR ROLLBACK INTO mqe_handled (uid) VALUES (NULL)"));
            ProgressHandler.clearHandler(connection);
            sql("INSERT INTO ledger VALUES ('alone')");
        });
        expectRecovery();
    }

    @Test
    void lockedTableIsNoBlockedCommit() throws Exception {
        device.transaction(transaction -> {
            sql("INSERT INTO ledger VALUES ('a'), ('b')");
            try (Statement statement = connection.createStatement(); ResultSet rows = statement.executeQuery("SELECT * FROM ledger")) {
                assertTrue(rows.next());
                assertThrows(SQLException.class, () -> sql("DROP TABLE ledger"));
            }
        });
        assertItems(ledger(), "a", "b");

        gateway.script("/next", ORDER);
        assertThrows(StorageException.class, () -> device.run((message, transaction) -> {
            try (Statement statement = connection.createStatement(); ResultSet rows = statement.executeQuery("SELECT * FROM ledger")) {
                assertTrue(rows.next());
                storage.execute("DROP TABLE ledger");
            }
        }));
    }

    @Test
    void handlerThatReplacesTheLogWriterCommitsNothing() throws Exception {
        gateway.script("/next", ORDER);
        Handler<RuntimeException> handler = (message, transaction) -> {
            record(message, transaction);
            DriverManager.setLogWriter(null);
        };
        assertTrue(assertThrows(IllegalStateException.class, () -> device.run(handler)).getMessage().contains("setLogWriter"));
        expectRecovery();
    }

    @Test
    void commitIsBlockedAfterTheApplicationHasDetachedEverything() throws Exception {
        device.transaction(transaction -> { });
        List<Object[]> databases = storage.query("PRAGMA database_list");
        sql("DETACH " + databases.get(databases.size() - 1)[1]);
        expectMisuse((message, transaction) -> {
            record(message, transaction);
            sql("COMMIT");
        });
        expectRecovery();
    }

    @Test
    void commitIsBlockedAfterTheTemporaryFileIsGoneAndTheJournalModeHasChanged() throws Exception {
        storage = new JdbcStorage(rewriting(sql -> sql));
        device = Device.open(options(gateway.url()), storage);
        device.transaction(transaction -> { });
        storage.query("PRAGMA journal_mode = WAL");
        Handler<SQLException> handler = (message, transaction) -> {
            record(message, transaction);
            sql("COMMIT");
        };
        try (Statement statement = connection.createStatement(); ResultSet rows = statement.executeQuery("SELECT * FROM sqlite_master")) {
            assertTrue(rows.next());
            expectMisuse(handler);
        }
        expectMisuse(handler);

        for (Object[] database : storage.query("PRAGMA database_list")) {
            assertTrue(!((String) database[1]).startsWith("mqe_") || new File((String) database[2]).delete());
        }
        expectMisuse(handler);
        expectRecovery();
    }

    @Test
    void commitIsBlockedAlthoughTheApplicationAllowsNoFurtherDatabase() throws Exception {
        connection.unwrap(SQLiteConnection.class).setLimit(SQLiteLimits.SQLITE_LIMIT_ATTACHED, 0);
        expectMisuse((message, transaction) -> {
            record(message, transaction);
            sql("COMMIT");
        });
        expectRecovery();
        assertThrows(SQLException.class, () -> sql("ATTACH ':memory:' AS other"));
    }

    @Test
    void eventThatAnOldDriverMisdirectsReachesItsOwnConnection() throws Exception {
        try (Connection other = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            DriverHooks first = DriverHooks.install(connection);
            DriverHooks last = DriverHooks.install(other);
            first.watch();
            last.watch();
            synchronized (connection.unwrap(SQLiteConnection.class).getDatabase()) {
                last.onCommit();
            }
            first.unwatch();
            last.unwatch();
            assertTrue(first.hasEnded());
            assertFalse(last.hasEnded());
        }
    }

    @Test
    void temporaryFilesOfClosedConnectionsDoNotAccumulate() throws Exception {
        File[] files = new File[2];
        for (int i = 0; i < files.length; i++) {
            openDatabase("till.db");
            storage.query("PRAGMA busy_timeout = 0");
            device.transaction(transaction -> sql("SELECT 1"));
            List<Object[]> databases = storage.query("PRAGMA database_list");
            files[i] = new File((String) databases.get(databases.size() - 1)[2]);
        }
        assertFalse(files[0].exists());
        assertTrue(files[1].exists());
    }

    @Test
    void commitThatWaitsInABusyHandlerIsExplained() throws Exception {
        device.transaction(transaction -> sql("SELECT 1"));
        AtomicBoolean isExplained = new AtomicBoolean();
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(30);
        BusyHandler.setHandler(connection, new BusyHandler() {
            @Override
            protected int callback(int attempts) {
                return isExplained.get() || System.nanoTime() - deadline > 0 ? 0 : 1;
            }
        });
        Link.LOG.setFilter(entry -> {
            isExplained.compareAndSet(false, entry.getLevel() == Level.SEVERE && entry.getMessage().contains("SQL COMMIT"));
            return true;
        });
        try {
            expectMisuse((message, transaction) -> {
                record(message, transaction);
                sql("COMMIT");
            });
        } finally {
            Link.LOG.setFilter(null);
        }
        assertTrue(isExplained.get());
        expectRecovery();
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void handlerWithASecondConnectionIsRefused(boolean hasHooks) throws Exception {
        storage = new JdbcStorage(hasHooks ? connection : rewriting(sql -> sql));
        device = Device.open(options(gateway.url()), storage);
        try (Connection second = DriverManager.getConnection(connection.getMetaData().getURL());
                Statement statement = second.createStatement()) {
            statement.execute("PRAGMA busy_timeout = 0");
            gateway.script("/next", ORDER);
            Executable run = () -> device.run((message, transaction) -> statement.execute("INSERT INTO ledger VALUES ('second')"));
            assertTrue(assertThrows(IllegalStateException.class, run).getMessage().contains("write through the device's connection"));

            gateway.script("/next", ORDER);
            Executable reject = () -> device.run((message, transaction) -> {
                assertThrows(SQLException.class, () -> statement.execute("INSERT INTO ledger VALUES ('second')"));
                transaction.reject(2195);
            });
            assertThrows(IllegalStateException.class, reject);
        }
        assertItems(gateway.verdicts("u1"));
        expectRecovery();
    }

    @Test
    void copiesOfTheLibraryShareTheLogWriter() throws Exception {
        URL classes = Device.class.getProtectionDomain().getCodeSource().getLocation();
        try (URLClassLoader loader = new URLClassLoader(new URL[] {classes}, Connection.class.getClassLoader())) {
            Class<?> listener = loader.loadClass(SqlErrorListeners.Listener.class.getName());
            Method add = loader.loadClass(SqlErrorListeners.class.getName()).getDeclaredMethod("add", listener);
            add.setAccessible(true);
            Object ignore = Proxy.newProxyInstance(loader, new Class<?>[] {listener}, (proxy, method, values) -> null);
            send("first");
            add.invoke(null, ignore);
            PrintWriter shared = DriverManager.getLogWriter();
            expectMisuse((message, transaction) -> assertThrows(SQLException.class, () -> sql("BEGIN")));
            add.invoke(null, ignore);
            assertSame(shared, DriverManager.getLogWriter());
        } finally {
            DriverManager.setLogWriter(null);
        }
    }

    @Test
    void applicationsLogWriterStillGetsEverything() throws Exception {
        StringWriter log = new StringWriter();
        DriverManager.setLogWriter(new PrintWriter(log));
        try {
            expectMisuse((message, transaction) -> assertThrows(SQLException.class, () -> sql("BEGIN")));
            DriverManager.println("a driver's line");
        } finally {
            DriverManager.setLogWriter(null);
        }
        assertTrue(log.toString().contains("within a transaction") && log.toString().contains("a driver's line"));
    }

    @Test
    void hiddenErrorOfAnotherConnectionIsNoMisuse() throws Exception {
        try (Connection other = DriverManager.getConnection("jdbc:sqlite::memory:"); Statement statement = other.createStatement()) {
            statement.execute("BEGIN");
            device.transaction(transaction -> {
                assertThrows(SQLException.class, () -> statement.execute("BEGIN"));
                sql("INSERT INTO ledger VALUES ('a')");
            });
        }
        assertItems(ledger(), "a");
    }

    @ParameterizedTest
    @ValueSource(strings = {"ON", "OFF"})
    void handlerSeesNothingOfTheGuard(String foreignKeys) throws Exception {
        storage.execute("PRAGMA foreign_keys = " + foreignKeys);
        gateway.script("/next", ORDER);
        try (PreparedStatement cached = connection.prepareStatement("SELECT body FROM ledger")) {
            runUntil((message, transaction) -> {
                assertItems(storage.query("PRAGMA foreign_key_check"));
                sql("INSERT INTO ledger VALUES ('a')");
                assertTrue(cached.execute());
            }, seen("DELETE", 1));
        }
        assertItems(ledger(), "a");
    }

    @Test
    void caughtViolationOfTheApplicationsOwnKeyIsNoMisuse() throws Exception {
        storage.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines)");
        storage.execute("CREATE TABLE notes (line REFERENCES lines)");
        storage.execute("INSERT INTO lines VALUES (1, NULL), (2, 1)");
        storage.execute("PRAGMA foreign_keys = ON");
        String[] violations = {
            "INSERT INTO notes VALUES (9)", "INSERT OR FAIL INTO notes VALUES (1), (9)", "INSERT OR IGNORE INTO lines VALUES (3, 9)",
            "UPDATE lines SET parent = 9 WHERE id = 2", "DELETE FROM lines WHERE id = 1", "REPLACE INTO lines VALUES (2, 9)",
        };
        for (String violation : violations) {
            device.transaction(transaction -> {
                sql("INSERT INTO ledger VALUES ('a')");
                assertThrows(SQLException.class, () -> sql(violation));
            });
        }
        assertEquals(violations.length, ledger().size());
    }

    @Test
    void violationOnAnotherConnectionIsNoMisuse() throws Exception {
        try (Connection other = DriverManager.getConnection("jdbc:sqlite::memory:?foreign_keys=on");
                Statement statement = other.createStatement()) {
            statement.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines)");
            Work<SQLException> work = transaction -> statement.execute("INSERT INTO lines VALUES (1, 9)");
            assertThrows(SQLException.class, () -> device.transaction(work));
        }
    }

    @Test
    void shortStatementsAreNotTakenForBegin() throws Exception {
        String[] statements = {"SELECT 1", "SELECT 1 WHERE 0", "SAVEPOINT part", "DELETE FROM ledger WHERE 0", "PRAGMA none"};
        for (String statement : statements) {
            device.transaction(transaction -> sql(statement));
        }
        assertEquals(5, storage.query("SELECT 1 FROM mqe_transactions").size());
    }

    @Test
    void handlerMayRepairOldViolationsButNotAddOne() throws Exception {
        storage.execute("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines DEFERRABLE INITIALLY DEFERRED)");
        storage.execute("INSERT INTO lines VALUES (1, 8), (2, 8), (3, 9), (4, 9)");
        storage.execute("PRAGMA foreign_keys = ON");
        device.transaction(transaction -> sql("INSERT INTO lines VALUES (8, NULL)"));
        gateway.script("/next", ORDER, message("u2", "b"));
        assertThrows(StorageException.class, () -> device.run((message, transaction) ->
                sql(message.uid().equals("u1") ? "INSERT INTO lines VALUES (9, NULL)" : "INSERT INTO lines VALUES (10, 99)")));
        assertEquals(6, storage.query("SELECT 1 FROM lines").size());
    }

    @Test
    void openWritingStatementIsAMisuse() throws Exception {
        try (Statement statement = connection.createStatement()) {
            Work<SQLException> work = transaction -> statement.executeQuery("INSERT INTO ledger VALUES ('a') RETURNING body");
            assertTrue(assertThrows(IllegalStateException.class, () -> device.transaction(work)).getMessage().contains("RETURNING"));
        }
    }

    @Test
    void caughtErrorThatRolledBackCommitsNothing() throws Exception {
        storage.execute("CREATE TABLE customers (name NOT NULL)");
        expectMisuse((message, transaction) -> {
            assertThrows(StorageException.class, () -> storage.execute("INSERT OR ROLLBACK INTO customers VALUES (NULL)"));
            record(message, transaction);
        });
        expectRecovery();
    }

    @Test
    void errorThatRollsBackAndPropagatesIsTheMessagesFault() throws Exception {
        storage.execute("CREATE TABLE customers (name NOT NULL ON CONFLICT ROLLBACK)");
        gateway.script("/next", ORDER);
        Handler<SQLException> handler = (message, transaction) -> sql("INSERT INTO customers VALUES (NULL)");
        assertTrue(assertThrows(SQLException.class, () -> device.run(handler)).getMessage().contains("NOT NULL"));
        expectRecovery();
        assertEquals(1, gateway.requests("/failed").size());
    }

    @Test
    void savepointsAndCaughtErrorsWork() throws Exception {
        storage.execute("CREATE TABLE customers (name NOT NULL)");
        gateway.script("/next", ORDER);
        runUntil((message, transaction) -> {
            storage.execute("SAVEPOINT part");
            record(message, transaction);
            storage.execute("ROLLBACK TO part");
            storage.execute("RELEASE part");
            Savepoint savepoint = connection.setSavepoint();
            record(message, transaction);
            connection.rollback(savepoint);
            assertThrows(StorageException.class, () -> storage.execute("INSERT INTO customers VALUES (NULL)"));
            record(message, transaction);
        }, () -> seen("DELETE", 1).call() && seen("/queues/", 1).call() && device.pending(1).isEmpty());
        assertItems(ledger(), "a");
        assertEquals(1, gateway.puts().size());
        device.transaction(transaction -> connection.releaseSavepoint(connection.setSavepoint("named")));
        assertTrue(connection.getAutoCommit());
    }

    @Test
    void openQuerySurvivesTransactions() throws Exception {
        storage.execute("INSERT INTO ledger VALUES ('a'), ('b')");
        try (Statement statement = connection.createStatement();
                ResultSet rows = statement.executeQuery("SELECT body FROM ledger UNION ALL SELECT body FROM ledger")) {
            while (rows.next()) {
                send(rows.getString(1));
            }
        }
        assertItems(bodies(device.pending(9)), "a", "b", "a", "b");
    }

    @Test
    void silentRollbackOfAnotherStorageIsDetected() throws Exception {
        boolean[] isDoomed = {false};
        Object other = Proxy.newProxyInstance(Storage.class.getClassLoader(), new Class<?>[] {Storage.class}, (proxy, method, values) -> {
            if (method.getName().equals("commit") && isDoomed[0]) {
                isDoomed[0] = false;
                storage.rollback();
                return null;
            }
            return method.invoke(storage, values);
        });
        device = Device.open(options(gateway.url()), (Storage) other);
        assertThrows(IllegalStateException.class, () -> device.transaction(transaction -> isDoomed[0] = true));
        expectMisuse((message, transaction) -> isDoomed[0] = true);
        expectRecovery();
    }

    @Test
    void durabilityIsReadBack() throws Exception {
        new JdbcStorage(connection);
        assertEquals(3, pragma("synchronous"));
        new JdbcStorage(rewriting(sql -> sql.replace("EXTRA", "UNKNOWN")));
        assertEquals(2, pragma("synchronous"));
        assertThrows(StorageException.class, () -> new JdbcStorage(rewriting(sql -> sql.replaceAll("EXTRA|FULL", "NORMAL"))));
    }

    private void perform(Misuse misuse) throws SQLException, StorageException {
        switch (misuse) {
            case AUTO_COMMIT:
            case AUTO_COMMIT_WITH_ROLLBACK:
                try {
                    connection.setAutoCommit(false);
                    connection.commit();
                } catch (SQLException e) {
                    if (misuse == Misuse.AUTO_COMMIT) {
                        throw e;
                    }
                    connection.rollback();
                } finally {
                    connection.setAutoCommit(true);
                }
                break;
            case CAUGHT_AUTO_COMMIT:
                connection.setAutoCommit(false);
                assertThrows(SQLException.class, () -> connection.setAutoCommit(true));
                break;
            case WRITE_AFTER_CAUGHT_ROLLBACK:
                try (PreparedStatement insert = connection.prepareStatement("INSERT INTO ledger VALUES ('alone')")) {
                    assertThrows(SQLException.class, () -> sql("INSERT OR ROLLBACK INTO mqe_handled (uid) VALUES (NULL)"));
                    insert.executeUpdate();
                }
                break;
            case CAUGHT_COMMIT:
                assertThrows(SQLException.class, connection::commit);
                break;
            case CAUGHT_ROLLBACK:
                assertThrows(SQLException.class, connection::rollback);
                break;
            case RETRY_AFTER_ROLLBACK:
                sql("ROLLBACK");
                sql("BEGIN");
                sql("INSERT INTO ledger VALUES ('again')");
                sql("COMMIT");
                break;
            case CAUGHT_STORAGE_BEGIN:
                assertThrows(IllegalStateException.class, storage::begin);
                break;
            case COMMIT:
                connection.commit();
                break;
            case ROLLBACK:
                connection.rollback();
                break;
            case STORAGE_COMMIT:
                storage.commit();
                break;
            default:
                sql(misuse.name().substring("SQL_".length()));
        }
    }

    private void expectMisuse(Handler<SQLException> handler) throws Exception {
        gateway.script("/next", ORDER);
        assertTrue(assertThrows(IllegalStateException.class, () -> device.run(handler)).getMessage().contains("SAVEPOINT"));
        assertTrue(connection.getAutoCommit());
        assertItems(gateway.verdicts("u1"));
    }

    private void expectRecovery() throws Exception {
        assertItems(ledger());
        assertItems(device.pending(9));
        assertItems(gateway.puts());
        gateway.script("/next", ORDER);
        runUntil(this::record, seen("DELETE", 1));
        assertItems(ledger(), "a");
    }

    private void sql(String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private long pragma(String name) throws StorageException {
        return Database.number(storage.query("PRAGMA " + name).get(0)[0]);
    }

    /** Returns the connection as a driver without hooks would provide it. */
    private Connection rewriting(UnaryOperator<String> rewrite) {
        InvocationHandler calls = (proxy, method, values) -> {
            switch (method.getName()) {
                case "isWrapperFor":
                    return false;
                case "isClosed":
                    return connection.isClosed();
                case "getAutoCommit":
                    return connection.getAutoCommit();
                case "setAutoCommit":
                    connection.setAutoCommit((Boolean) values[0]);
                    return null;
                default:
                    return connection.prepareStatement(rewrite.apply((String) values[0]));
            }
        };
        return (Connection) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Connection.class}, calls);
    }
}
