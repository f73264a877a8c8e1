package mqe.device;

import static mqe.device.Fixture.assertItems;
import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import android.database.SQLException;
import android.database.sqlite.SQLiteDatabase;
import android.database.sqlite.SQLiteFullException;
import java.io.File;
import java.lang.reflect.Proxy;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.After;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;
import org.junit.rules.TemporaryFolder;
import org.junit.rules.Timeout;
import org.junit.runner.RunWith;
import org.robolectric.annotation.Config;

/** Uses Android 7.0's classes on SQLite 3.8.7, which, like that of Android 5.0, lacks {@code synchronous = EXTRA}. */
@RunWith(DatabaseTestRunner.class)
@Config(sdk = 24)
public class AndroidStorageTest {
    private static final String ORDER = Fixture.message("u1", "a", "Mq-Reply-To: Q");
    private static final String LAST = Fixture.message("u2", "last");

    @Rule
    public final TemporaryFolder directory = new TemporaryFolder();
    @Rule
    public final Timeout timeout = Timeout.seconds(60);
    private MockGateway gateway;
    private SQLiteDatabase database;
    private AndroidStorage storage;
    private Device device;

    @Before
    public void setUp() throws Exception {
        gateway = new MockGateway();
        database = SQLiteDatabase.openOrCreateDatabase(new File(directory.getRoot(), "till.db"), null);
        database.execSQL("CREATE TABLE ledger (body TEXT NOT NULL)");
        storage = new AndroidStorage(database);
        device = Device.open(Fixture.options(gateway.url()), storage);
    }

    @After
    public void tearDown() throws Exception {
        device.close();
        gateway.close();
        database.close();
    }

    @Test
    public void nestedTransactionsAndSavepointsWork() throws Exception {
        assertTrue(database.enableWriteAheadLogging());
        expectOnce((message, transaction) -> {
            database.execSQL("SAVEPOINT part");
            book(message, transaction);
            database.execSQL(";ROLLBACK TO part");
            database.beginTransaction();
            try {
                assertThrows(SQLException.class, () -> database.execSQL("INSERT INTO ledger VALUES (NULL)"));
                book(message, transaction);
                database.setTransactionSuccessful();
            } finally {
                database.endTransaction();
            }
        });
    }

    @Test
    public void misuseCommitsNothing() throws Exception {
        Runnable commit = () -> {
            database.setTransactionSuccessful();
            database.endTransaction();
        };
        Runnable[] misuses = {
            this::failNestedTransaction,
            commit,
            () -> {
                commit.run();
                commit.run();
            },
            () -> {
                commit.run();
                database.beginTransaction();
            },
            database::beginTransaction,
            database::endTransaction,
            database::setTransactionSuccessful,
            () -> database.execSQL("COMMIT"),
            () -> database.execSQL("ROLLBACK"),
        };
        for (Runnable misuse : misuses) {
            expectMisuse(misuse);
        }
        expectOnce(this::book);
    }

    @Test
    public void failedNestedTransactionIsDetectedInAnApplicationsOwnStorage() throws Exception {
        Object own = Proxy.newProxyInstance(Storage.class.getClassLoader(), new Class<?>[] {Storage.class}, (proxy, method, values) -> {
            if (method.getName().equals("begin")) {
                database.beginTransactionNonExclusive();
            } else if (method.getName().equals("commit")) {
                database.setTransactionSuccessful();
                database.endTransaction();
            } else {
                return method.invoke(storage, values);
            }
            return null;
        });
        device = Device.open(Fixture.options(gateway.url()), (Storage) own);
        expectMisuse(this::failNestedTransaction);
        expectOnce(this::book);
    }

    @Test
    public void transactionOfTheApplicationCannotContainTheDevices() {
        database.beginTransaction();
        assertThrows(IllegalStateException.class, () -> device.transaction(transaction -> { }));
        assertTrue(database.inTransaction());
        database.endTransaction();
    }

    @Test
    public void failedCommitLeavesNoTransactionOpen() throws Exception {
        database.setForeignKeyConstraintsEnabled(true);
        database.execSQL("CREATE TABLE lines (id INTEGER PRIMARY KEY, parent REFERENCES lines DEFERRABLE INITIALLY DEFERRED)");
        assertThrows(StorageException.class, () -> device.transaction(transaction -> database.execSQL("INSERT INTO lines VALUES (1, 9)")));
        expectOnce(this::book);
    }

    @Test
    public void fullDatabaseHoldsTheMessage() throws Exception {
        AtomicInteger calls = new AtomicInteger();
        expectOnce((message, transaction) -> {
            book(message, transaction);
            if (calls.incrementAndGet() < 3) {
                throw new SQLiteFullException();
            }
        });
    }

    @Test
    public void caughtFullDatabaseRejectsNothing() throws Exception {
        database.execSQL("CREATE TABLE pictures (data UNIQUE)");
        storage.query("PRAGMA max_page_count = 100");
        AtomicInteger calls = new AtomicInteger();
        expectOnce((message, transaction) -> {
            book(message, transaction);
            if (calls.incrementAndGet() == 1) {
                assertThrows(StorageException.class, () -> storage.execute("INSERT INTO pictures SELECT ZEROBLOB(900000) UNION SELECT 1"));
                transaction.reject(1);
            }
        });
    }

    @Test
    public void durabilityIsRestoredForEachTransaction() throws Exception {
        database.execSQL("PRAGMA synchronous = OFF");
        device.transaction(transaction -> assertEquals(2, Durability.level(storage)));
    }

    @Test
    public void longPutIsReadInSlices() throws Exception {
        byte[] body = new byte[3 << 20];
        body[body.length - 1] = 1;
        device.transaction(transaction -> transaction.send("Q", OutgoingMessage.bytes(body)));
        assertArrayEquals(body, device.pending(1).get(0).body());
    }

    private void book(Message message, Transaction transaction) throws StorageException {
        database.execSQL("INSERT INTO ledger VALUES (?)", new Object[] {message.text()});
        transaction.reply(message, OutgoingMessage.text("done"));
    }

    private void failNestedTransaction() {
        database.beginTransaction();
        assertThrows(SQLException.class, () -> database.execSQL("INSERT INTO ledger VALUES (NULL)"));
        database.endTransaction();
    }

    private void expectMisuse(Runnable misuse) throws Exception {
        gateway.script("/next", ORDER);
        IllegalStateException error = assertThrows(IllegalStateException.class, () -> device.run((message, transaction) -> {
            book(message, transaction);
            misuse.run();
            book(message, transaction);
        }));
        assertTrue(error.toString(), error.getMessage().contains("SAVEPOINT"));
        assertThrows(IllegalStateException.class, () -> device.transaction(transaction -> {
            transaction.send("Q", OutgoingMessage.text("sale"));
            misuse.run();
        }));

        assertFalse(database.inTransaction());
        assertItems(storage.query("SELECT 1 FROM ledger"));
        assertItems(device.pending(9));
        assertItems(gateway.verdicts("u1"));
    }

    private void expectOnce(Handler<RuntimeException> handler) throws Exception {
        gateway.script("/next", ORDER, LAST);
        assertThrows(InterruptedException.class, () -> device.run((message, transaction) -> {
            if (message.uid().equals("u2")) {
                throw new InterruptedException();
            }
            handler.handle(message, transaction);
        }));
        device.flush();

        assertEquals(1, storage.query("SELECT 1 FROM ledger").size());
        assertEquals(1, gateway.requests("DELETE").size());
        assertEquals(1, gateway.puts().stream().distinct().count());
    }
}
