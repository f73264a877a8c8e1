package mqe.device;

import java.io.IOException;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.regex.Pattern;

/** Recognises a full disk and SQLite's failures in a chain of causes, from JDBC or from Android. */
final class StorageFailures {
    /** A chain can be circular. */
    private static final int CAUSES_MAX = 32;
    /** Java has no error code for a full disk. These are the texts of Unix, Android and Windows. */
    private static final Pattern DISK_FULL = Pattern.compile("No space left on device|Dis[ck] quota exceeded|not enough space on the disk");
    private static final Pattern SHARED_CACHE = Pattern.compile("(?i)shared.?cache");
    private static final Pattern OPEN_STATEMENT = Pattern.compile("statements in progress");
    private static final Pattern CLOSED_STATEMENT = Pattern.compile("statement is not executing|statement has been finalized");

    /** The failures that concern the database rather than a statement. A full disk also appears as an I/O or open error. */
    private enum Kind {
        BUSY(5, "SQLiteDatabaseLockedException", true),
        /** Without a shared cache, the connection's own open query is in the way. */
        LOCKED(6, "SQLiteTableLockedException", false),
        READONLY(8, "SQLiteReadOnlyDatabaseException", false),
        IOERR(10, "SQLiteDiskIOException", true),
        CORRUPT(11, "SQLiteDatabaseCorruptException", false),
        FULL(13, "SQLiteFullException", true),
        CANTOPEN(14, "SQLiteCantOpenDatabaseException", true);

        final int code;
        final String androidClass;
        final boolean isTemporary;

        Kind(int code, String androidClass, boolean isTemporary) {
            this.code = code;
            this.androidClass = androidClass;
            this.isTemporary = isTemporary;
        }
    }

    private StorageFailures() {
    }

    /** Returns whether the disk is full, or the database full or busy, so that the same work can succeed later. */
    static boolean isTemporary(Throwable failure) {
        Kind kind = kind(failure);
        return kind != null && kind.isTemporary && !(failure instanceof TransactionMisuse);
    }

    /** Returns whether the database has failed, whatever the message. */
    static boolean concernsDatabase(Throwable failure) {
        return kind(failure) != null;
    }

    static boolean isBusy(Throwable failure) {
        return kind(failure) == Kind.BUSY;
    }

    static boolean isSharedCacheLock(Throwable failure) {
        return isBusy(failure) && mentions(failure, SHARED_CACHE);
    }

    /** SQLite reports this as a busy database. */
    static boolean hasOpenStatement(Throwable failure) {
        return mentions(failure, OPEN_STATEMENT);
    }

    static boolean usesClosedStatement(Throwable failure) {
        for (Throwable cause : chain(failure)) {
            if (cause instanceof SQLException && CLOSED_STATEMENT.matcher(String.valueOf(cause.getMessage())).find()) {
                return true;
            }
        }
        return false;
    }

    /** Returns a failure and its causes, outermost first. */
    static List<Throwable> chain(Throwable failure) {
        List<Throwable> chain = new ArrayList<>();
        for (Throwable cause = failure; cause != null && chain.size() < CAUSES_MAX; cause = cause.getCause()) {
            chain.add(cause);
        }
        return chain;
    }

    private static boolean mentions(Throwable failure, Pattern text) {
        for (Throwable cause : chain(failure)) {
            if (text.matcher(cause.toString()).find()) {
                return true;
            }
        }
        return false;
    }

    private static Kind kind(Throwable failure) {
        for (Throwable cause : chain(failure)) {
            if (cause instanceof IOException && DISK_FULL.matcher(String.valueOf(cause.getMessage())).find()) {
                return Kind.FULL;
            }
            // Other databases use the same numbers for other errors.
            boolean isSqlite = cause instanceof SQLException && cause.toString().toLowerCase(Locale.ROOT).contains("sqlite");
            int code = isSqlite ? ((SQLException) cause).getErrorCode() & 0xff : 0;
            if (code == Kind.LOCKED.code && SHARED_CACHE.matcher(cause.toString()).find()) {
                return Kind.BUSY;
            }
            for (Kind kind : Kind.values()) {
                if (kind.code == code || kind.androidClass.equals(cause.getClass().getSimpleName())) {
                    return kind;
                }
            }
        }
        return null;
    }
}
