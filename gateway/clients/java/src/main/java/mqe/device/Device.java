package mqe.device;

import java.io.Closeable;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.List;
import java.util.Timer;
import java.util.TimerTask;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;

/**
 * A device that receives and sends exactly once and in order, in the transactions of the application's database.
 *
 * <p>All methods are thread-safe. Only {@link #run} and {@link #flush} use the network. They retry through any outage, and while
 * the database is full or busy; {@link #trouble} describes the cause. The first call locks the database against those of other
 * processes, until {@link #close}.
 */
public final class Device implements Closeable {
    private final DeviceOptions options;
    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final DownloadDirectory downloads;
    private final ProcessLock processLock;
    private final AttemptMarker marker;
    private Operation operation;
    private boolean isClosed;

    /** The state of one call of run or flush. */
    private final class Operation {
        final Link sending = new Link(options, marker.outlastsCrash());
        final Link receiving = new Link(options, marker.outlastsCrash());
        final Link reporting = new Link(options, marker.outlastsCrash());
        final Sender sender = new Sender(database, outbox, guard, sending);

        void stopTransfers() {
            receiving.close();
            sending.close();
            sender.wake();
        }

        void stop() {
            stopTransfers();
            reporting.close();
        }

        /** Lets the operator see why the device has stopped. */
        void report(RestoredDatabaseException restore) {
            reporting.reportAnywhere("/stopped", Collections.singletonMap("Content-Type", "text/plain; charset=utf-8"),
                    restore.evidence.getBytes(StandardCharsets.UTF_8));
        }
    }

    private Device(DeviceOptions options, Storage storage) throws StorageException {
        this.options = options;
        database = new Database(storage, options.deviceId);
        outbox = new Outbox(database);
        guard = new RestoreGuard(database);
        downloads = new DownloadDirectory(options.downloadDirectory, database);
        processLock = new ProcessLock(database.file());
        marker = new AttemptMarker(database.file());
    }

    /**
     * Opens a device, and creates its tables if necessary.
     *
     * @param options the settings
     * @param storage the application's database
     * @return the device
     * @throws StorageException if the database fails or belongs to another device
     */
    public static Device open(DeviceOptions options, Storage storage) throws StorageException {
        return new Device(options.copy(), storage);
    }

    /**
     * Handles messages on this thread, and sends the outbox on another, until {@link #close} is called.
     * It can be called again after an exception.
     *
     * @param <E> the handler's checked exception
     * @param handler the work for each message
     * @throws E if the handler throws it; its transaction is rolled back, and the message is delivered again
     * @throws DeviceException if the device needs an operator; the subclass gives the cause
     * @throws InterruptedException if the thread is interrupted, which takes effect after the current request
     */
    public <E extends Exception> void run(Handler<E> handler) throws E, DeviceException, InterruptedException {
        Operation started = start();
        try {
            database.retryWith(started.receiving);
            guard.start();
            sendAndReceive(started, handler);
        } catch (Link.Stopped e) {
            throwIfInterrupted();
        } catch (RestoredDatabaseException e) {
            started.report(e);
            throw e;
        } finally {
            finish();
        }
    }

    /**
     * Sends the outbox without receiving, for a device that does not call {@link #run}.
     * It returns when every entry is accepted or refused, or when {@link #close} is called.
     *
     * @throws DeviceException if the device needs an operator; the subclass gives the cause
     * @throws InterruptedException if the thread is interrupted while it waits to retry
     */
    public void flush() throws DeviceException, InterruptedException {
        sendAll(start());
    }

    /**
     * Like {@link #flush()}, but gives up after a time. The entries that remain are sent by a later call.
     *
     * @param timeout the longest time to wait
     * @param unit the unit of {@code timeout}
     * @return true if every entry is accepted or refused; false after the timeout or {@link #close}
     * @throws DeviceException if the device needs an operator; the subclass gives the cause
     * @throws InterruptedException if the thread is interrupted while it waits to retry
     */
    public boolean flush(long timeout, TimeUnit unit) throws DeviceException, InterruptedException {
        // Timer adds the delay to the current time.
        long millis = Math.min(unit.toMillis(Syntax.range("the timeout", timeout, 0, Long.MAX_VALUE)), Long.MAX_VALUE / 4);
        Timer timer = new Timer("mqe-flush-timeout", true);
        try {
            Operation started = start();
            timer.schedule(new TimerTask() {
                @Override
                public void run() {
                    started.stop();
                }
            }, millis);
            return sendAll(started);
        } finally {
            timer.cancel();
        }
    }

    /**
     * Commits the application's changes and its messages together, without waiting for the gateway.
     *
     * @param <E> the work's checked exception
     * @param work the changes and messages
     * @throws E if the work throws it; everything is rolled back
     * @throws StorageException if the database fails, also if it is full or busy
     * @throws IllegalStateException if the work begins or ends a transaction, or a nested one fails
     */
    public <E extends Exception> void transaction(Work<E> work) throws E, StorageException {
        GuardedTransaction guarded = new GuardedTransaction(database);
        guarded.run(work, new Transaction(outbox, guarded, false), null);
        wakeSender();
    }

    /**
     * Lists the entries that are waiting to be sent.
     *
     * @param limit the maximum number of entries
     * @return the oldest entries, in order
     * @throws StorageException if the database fails
     */
    public List<OutboxEntry> pending(int limit) throws StorageException {
        return outbox.pending(limit);
    }

    /**
     * Lists the entries that the gateway has refused for good. They are kept until they are removed.
     *
     * @param limit the maximum number of entries
     * @return the oldest entries, in order
     * @throws StorageException if the database fails
     */
    public List<OutboxEntry> refused(int limit) throws StorageException {
        return outbox.refused(limit);
    }

    /**
     * Deletes a refused entry.
     *
     * @param entry an entry from {@link #refused}
     * @throws StorageException if the database fails
     */
    public void removeRefused(OutboxEntry entry) throws StorageException {
        outbox.removeRefused(entry);
    }

    /**
     * Moves a refused entry to the end of the outbox. It does nothing if the entry has been resent or removed.
     *
     * @param entry an entry from {@link #refused}
     * @throws StorageException if the database fails
     */
    public void resend(OutboxEntry entry) throws StorageException {
        outbox.resend(entry);
        wakeSender();
    }

    /**
     * Moves a waiting entry to {@link #refused}, such as one that a proxy never passes. It may have been sent.
     *
     * @param entry an entry from {@link #pending}
     * @throws StorageException if the database fails
     */
    public void setAside(OutboxEntry entry) throws StorageException {
        outbox.markRefused(entry, "set aside by the application; it may have been sent before");
    }

    /**
     * Changes the token from the next request on, also while the device runs.
     *
     * @param token the token, or null or empty for none
     */
    public void setToken(String token) {
        options.token(token);
    }

    /**
     * Lets the device continue after a {@link RestoredDatabaseException}, and otherwise does nothing.
     * Stop any other copy first. Messages that were confirmed after the backup are not delivered again.
     *
     * @param resend true to send the pending entries, which may have been sent before; false to move them to {@link #refused}
     * @throws StorageException if the database fails
     */
    public void acceptRestore(boolean resend) throws StorageException {
        if (operation() != null) {
            throw new IllegalStateException("the device is running; call acceptRestore() after run() or flush() has thrown");
        }
        guard.accept(resend);
    }

    /**
     * Describes why the device is retrying.
     *
     * @return the latest failure, or null if there is none or the device is not running
     */
    public String trouble() {
        Operation running = operation();
        if (running == null) {
            return null;
        }
        String sending = running.sending.trouble();
        return sending != null ? sending : running.receiving.trouble();
    }

    /**
     * Makes {@link #run} and {@link #flush} return, now and in future, and then releases the lock on the database.
     * Wait for them before closing the database.
     */
    @Override
    public void close() {
        synchronized (this) {
            isClosed = true;
        }
        Operation running = operation();
        if (running != null) {
            running.stop();
        }
        processLock.close();
    }

    private <E extends Exception> void sendAndReceive(Operation started, Handler<E> handler)
            throws E, DeviceException, InterruptedException {
        FutureTask<Void> sending = new FutureTask<>(() -> {
            try {
                database.retryWith(started.sending);
                started.sender.run(false);
            } catch (Link.Stopped e) {
                // The receiver has ended, and reports the outcome.
            } finally {
                started.receiving.close();
            }
            return null;
        });
        Thread thread = new Thread(sending, "mqe-sender");
        Inbox inbox = new Inbox(options, database, downloads, started.receiving, marker);
        Prefetch prefetch = new Prefetch(options, database, guard, started.receiving, inbox);
        Receiver receiver = new Receiver(database, outbox, guard, started.sender, started.receiving, inbox, prefetch, marker);

        thread.start();
        try {
            if (options.overtaking) {
                receiver.confirmLast();
            }
            receiver.run(handler);
        } catch (Link.Stopped e) {
            throwIfInterrupted();
        } finally {
            inbox.close();
            started.stopTransfers();
            join(thread);
            prefetch.settleBeforeExit();
        }
        rethrowFailure(sending);
    }

    /** Sends the outbox on this thread, and finishes the operation. Returns whether the outbox is empty. */
    private boolean sendAll(Operation started) throws DeviceException, InterruptedException {
        try {
            database.retryWith(started.sending);
            guard.start();
            return started.sender.run(true);
        } catch (Link.Stopped e) {
            throwIfInterrupted();
            return false;
        } catch (RestoredDatabaseException e) {
            started.report(e);
            throw e;
        } finally {
            finish();
        }
    }

    private void wakeSender() {
        Operation running = operation();
        if (running != null) {
            running.sender.wake();
        }
    }

    private synchronized Operation operation() {
        return operation;
    }

    private synchronized Operation start() throws DeviceException {
        if (operation != null) {
            throw new IllegalStateException("the device is already running");
        }
        processLock.start();
        operation = new Operation();
        if (isClosed) {
            operation.stop();
        }
        return operation;
    }

    private synchronized void finish() {
        database.retryWith(null);
        processLock.finish();
        operation = null;
    }

    private static void throwIfInterrupted() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    /** Waits despite interrupts, because the application may close the database as soon as run returns. */
    private static void join(Thread thread) {
        boolean wasInterrupted = false;
        while (thread.isAlive()) {
            try {
                thread.join();
            } catch (InterruptedException e) {
                wasInterrupted = true;
            }
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static void rethrowFailure(FutureTask<Void> task) throws DeviceException, InterruptedException {
        try {
            task.get();
        } catch (ExecutionException e) {
            if (e.getCause() instanceof DeviceException) {
                throw (DeviceException) e.getCause();
            }
            throw new IllegalStateException("the sender failed", e.getCause());
        }
    }
}
