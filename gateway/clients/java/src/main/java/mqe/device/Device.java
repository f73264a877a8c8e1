package mqe.device;

import java.io.Closeable;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;

/**
 * A device that receives and sends exactly once and in order, in the transactions of the application's database.
 *
 * <p>All methods are thread-safe. Open only one device on a database. Only {@link #run} and {@link #flush} use the network;
 * they retry through any outage, and {@link #trouble} describes it.
 */
public final class Device implements Closeable {
    private final DeviceOptions options;
    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final DownloadDirectory downloads;
    private Operation operation;
    private boolean isClosed;

    /** The state of one call of run or flush. */
    private final class Operation {
        final Link sending = new Link(options);
        final Link receiving = new Link(options);
        final Sender sender = new Sender(database, outbox, guard, sending);

        void stop() {
            receiving.close();
            sending.close();
            sender.wake();
        }
    }

    private Device(DeviceOptions options, Storage storage) throws StorageException {
        this.options = options;
        database = new Database(storage, options.deviceId);
        outbox = new Outbox(database);
        guard = new RestoreGuard(database);
        downloads = new DownloadDirectory(options.downloadDirectory, database);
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
            guard.start();
            FutureTask<Void> sending = new FutureTask<>(() -> {
                try {
                    started.sender.run(false);
                    return null;
                } finally {
                    started.receiving.close();
                }
            });
            Thread thread = new Thread(sending, "mqe-sender");
            Inbox inbox = new Inbox(options, database, downloads, started.receiving);
            Receiver receiver = new Receiver(database, outbox, guard, started.sender, started.receiving, inbox);
            thread.start();
            try {
                if (options.overtaking) {
                    receiver.confirmLast();
                }
                receiver.run(handler);
            } finally {
                inbox.close();
                started.stop();
                join(thread);
            }
            rethrowFailure(sending);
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
        Operation started = start();
        try {
            guard.start();
            started.sender.run(true);
        } finally {
            finish();
        }
    }

    /**
     * Commits the application's changes and its messages together, without waiting for the gateway.
     *
     * @param <E> the work's checked exception
     * @param work the changes and messages
     * @throws E if the work throws it; everything is rolled back
     * @throws StorageException if the database fails
     */
    public <E extends Exception> void transaction(Work<E> work) throws E, StorageException {
        Transaction transaction = new Transaction(outbox, false);
        try {
            database.<Void, E>write(() -> {
                work.run(transaction);
                return null;
            });
        } finally {
            transaction.close();
        }
        Operation running = operation();
        if (running != null) {
            running.sender.wake();
        }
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

    /** Makes {@link #run} and {@link #flush} return, now and in future. Wait for them before closing the database. */
    @Override
    public void close() {
        synchronized (this) {
            isClosed = true;
        }
        Operation running = operation();
        if (running != null) {
            running.stop();
        }
    }

    private synchronized Operation operation() {
        return operation;
    }

    private synchronized Operation start() {
        if (operation != null) {
            throw new IllegalStateException("the device is already running");
        }
        operation = new Operation();
        if (isClosed) {
            operation.stop();
        }
        return operation;
    }

    private synchronized void finish() {
        operation = null;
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
