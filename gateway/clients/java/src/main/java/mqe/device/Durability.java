package mqe.device;

/** Sets SQLite's {@code synchronous} level, and reads it back. */
final class Durability {
    private static final long FULL = 2;
    private static final long EXTRA = 3;

    private Durability() {
    }

    /** Sets the highest level that this SQLite has, and returns it. {@code level} reads it from the connection that writes. */
    static long raise(Storage storage, Database.Body<Long, RuntimeException> level) throws StorageException {
        // With FULL and a rollback journal, a power loss can undo the last commit after its message was confirmed.
        storage.execute("PRAGMA synchronous = EXTRA");
        if (level.run() == EXTRA) {
            return EXTRA;
        }

        // SQLite before 3.11 takes the unknown word for NORMAL.
        storage.execute("PRAGMA synchronous = FULL");
        long actual = level.run();
        if (actual < FULL) {
            throw new StorageException("the database keeps PRAGMA synchronous at " + actual
                    + ", so a power loss could undo confirmed messages; use a driver that allows FULL or EXTRA", null);
        }
        return actual;
    }

    static long level(Storage storage) throws StorageException {
        return Database.number(storage.query("PRAGMA synchronous").get(0)[0]);
    }
}
