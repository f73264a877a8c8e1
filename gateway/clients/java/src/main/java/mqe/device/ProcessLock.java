package mqe.device;

import java.io.File;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.channels.OverlappingFileLockException;
import java.util.HashMap;
import java.util.Map;
import java.util.logging.Level;

/**
 * Lets one device at a time use the network for a database, by a lock on the file DATABASE-lock.
 *
 * <p>Closing any descriptor of a file drops the process's POSIX lock on it, so all devices share one descriptor for each file.
 */
final class ProcessLock {
    /** Its monitor guards all state of this class. */
    private static final Map<File, Shared> FILES = new HashMap<>();

    /** Null for a database in memory. */
    private final File path;
    private boolean isRunning;
    private boolean isClosed;

    private static final class Shared {
        RandomAccessFile file;
        ProcessLock owner;
    }

    ProcessLock(String database) throws StorageException {
        try {
            path = database == null || database.isEmpty() ? null : new File(new File(database).getCanonicalPath() + "-lock");
        } catch (IOException e) {
            throw new StorageException("cannot resolve the path " + database + ": " + e.getMessage(), e);
        }
    }

    /** Takes the lock for a call of run or flush, also from a device of this process that is not running. */
    void start() throws DeviceException {
        synchronized (FILES) {
            if (path == null || isClosed) {
                return;
            }
            ProcessLock owner = owner();
            if (owner != this) {
                if (owner != null && owner.isRunning) {
                    throw new DatabaseInUseException("another Device in this process", path);
                }
                if (owner != null) {
                    // The file may have been replaced since that device locked it.
                    release();
                }
                acquire();
            }
            isRunning = true;
        }
    }

    /** Ends a call of run or flush. The lock is kept until {@link #close}. */
    void finish() {
        synchronized (FILES) {
            isRunning = false;
            releaseIfUnused();
        }
    }

    /** Releases the lock as soon as the device is not running. */
    void close() {
        synchronized (FILES) {
            isClosed = true;
            releaseIfUnused();
        }
    }

    private ProcessLock owner() {
        Shared shared = FILES.get(path);
        return shared == null ? null : shared.owner;
    }

    private void acquire() throws DeviceException {
        try {
            Shared shared = FILES.get(path);
            if (shared == null) {
                shared = new Shared();
                shared.file = new RandomAccessFile(path, "rw");
                FILES.put(path, shared);
            }
            if (shared.file.getChannel().tryLock() == null) {
                release();
                throw new DatabaseInUseException("another process", path);
            }
            shared.owner = this;
        } catch (OverlappingFileLockException e) {
            // Another class loader holds the lock, so the descriptor must stay open.
            throw new DatabaseInUseException("another copy of the library in this process", path);
        } catch (IOException e) {
            release();
            throw new StorageException("cannot lock " + path + ": " + e.getMessage() + "; make it and its directory writable", e);
        }
    }

    private void releaseIfUnused() {
        if (isClosed && !isRunning && owner() == this) {
            release();
        }
    }

    /** Leaves the file in place, because deleting it would let two processes lock different files. */
    private void release() {
        Shared shared = FILES.remove(path);
        try {
            if (shared != null) {
                shared.file.close();
            }
        } catch (IOException e) {
            Link.LOG.log(Level.WARNING, "cannot close " + path, e);
        }
    }
}
