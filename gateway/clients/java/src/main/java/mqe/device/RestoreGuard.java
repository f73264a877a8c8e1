package mqe.device;

import java.io.IOException;
import java.net.ConnectException;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;

/**
 * Detects a restored or copied database.
 *
 * <p>A checkpoint requests an incarnation, which advances a counter at the gateway, and records the number. One precedes the
 * first request, and any request that makes a commit irreversible: a confirmation or a new put. A copy from before that commit
 * then expects a lower number than it gets, even if it never sends. Puts keep one incarnation, so that the gateway also
 * recognises reused sequence numbers.
 */
final class RestoreGuard {
    /** How long an unanswered request may still reach the gateway, for example as a TCP retransmission. */
    private static final long IN_FLIGHT_MILLIS = 5 * 60_000;
    private static final long NOTHING = -1;
    /** The gateway responds with these before it advances its counter. */
    private static final List<Integer> WITHOUT_EFFECT = Arrays.asList(400, 401, 403, 404, 405, 408, 413, 415, 421);

    private final Database database;
    private final Storage storage;
    // The highest ids in mqe_handled and mqe_outbox at the last checkpoint.
    private volatile long coveredUid = NOTHING;
    private volatile long coveredEntry = NOTHING;
    /** The unanswered requests that are known to have had a range, which a later one invalidates. */
    private long rangedRequests;

    /** A request that reserves a number. */
    interface Reservation {
        /** Makes the request. {@code expected} is the value for Mq-Checkpoint. */
        Response request(String expected) throws IOException, DeviceException;
    }

    RestoreGuard(Database database) {
        this.database = database;
        storage = database.storage;
    }

    /** Throws if a restore was detected earlier, and otherwise makes a checkpoint due. */
    void start() throws DeviceException {
        coveredUid = NOTHING;
        coveredEntry = NOTHING;
        requireNoEvidence();
    }

    void coverStart(Link link) throws IOException, DeviceException {
        cover(link, 0, 0);
    }

    void coverHandled(Link link) throws IOException, DeviceException {
        cover(link, database.lastId("mqe_handled"), 0);
    }

    boolean coversHandled() throws StorageException {
        return database.lastId("mqe_handled") <= coveredUid;
    }

    void coverEntry(Link link, OutboxEntry entry) throws IOException, DeviceException {
        cover(link, 0, entry.id());
    }

    /** Returns a new incarnation for puts. Only the sender calls this, so that no put is in flight while the numbers change. */
    synchronized long startNumbering(Link link) throws IOException, DeviceException {
        long incarnation = checkpoint(link);
        return database.write(() -> {
            storage.execute("UPDATE mqe_state SET incarnation = ?, sequence = 0", incarnation);
            storage.execute("UPDATE mqe_outbox SET sequence = 0 WHERE sequence != 0");
            return incarnation;
        });
    }

    long checkpoint(Link link) throws IOException, DeviceException {
        Reservation alone = expected -> link.hasBatches()
                ? link.exchangeBatch("messages=0", Collections.singletonMap("Mq-Checkpoint", expected), Link.NO_BODY, 0)
                : link.request("POST", "/incarnations", Link.NO_HEADERS, Link.NO_BODY);
        return checkpoint(link, alone).number("Mq-Incarnation");
    }

    /** Reserves a number and compares it with the database. Synchronized, because the numbers must be compared in order. */
    synchronized Response checkpoint(Link link, Reservation reservation) throws IOException, DeviceException {
        requireNoEvidence();
        // Each unanswered request widens the accepted range by one, so do not spend any on a node that is down.
        link.probe();
        long uid = database.lastId("mqe_handled");
        long entry = database.lastId("mqe_outbox");
        long request = database.write(() -> {
            storage.execute("INSERT INTO mqe_reservations (asked_ms) VALUES (?)", System.currentTimeMillis());
            return database.lastId("mqe_reservations");
        });
        Response response = reserve(link, request, reservation);
        String evidence = database.write(() -> compare(request, response.number("Mq-Incarnation")));
        if (evidence != null) {
            throw new RestoredDatabaseException(evidence);
        }
        coveredUid = uid;
        coveredEntry = entry;
        withdrawStop(link);
        return response;
    }

    /** Records a detection, so that a restart does not clear it, and returns the exception to throw. */
    RestoredDatabaseException stop(String evidence) throws StorageException {
        return new RestoredDatabaseException(database.write(() -> record(evidence)));
    }

    void accept(boolean resend) throws StorageException {
        database.write(() -> {
            // New numbers could duplicate a put, so an application that calls this at every start must not get them.
            if (database.state("restore_evidence") == null) {
                return null;
            }
            storage.execute("UPDATE mqe_state SET incarnation = 0, last_reserved = 0, restore_evidence = NULL");
            storage.execute("DELETE FROM mqe_reservations");
            storage.execute("INSERT OR IGNORE INTO mqe_accepted_restores VALUES (1)");
            if (!resend) {
                storage.execute("UPDATE mqe_outbox SET refusal = ? WHERE refusal IS NULL",
                        "set aside after a restore; it may have been sent before");
            }
            return null;
        });
    }

    private void cover(Link link, long uid, long entry) throws IOException, DeviceException {
        // Test without the monitor first, so that one thread's slow checkpoint does not block the other needlessly.
        if (uid > coveredUid || entry > coveredEntry) {
            synchronized (this) {
                if (uid > coveredUid || entry > coveredEntry) {
                    checkpoint(link);
                }
            }
        }
    }

    /** Reports an accepted restore to the gateway. After a failure, the next checkpoint tries again. */
    private void withdrawStop(Link link) throws DeviceException {
        if (database.lastId("mqe_accepted_restores") == 0) {
            return;
        }
        boolean isDone;
        try {
            int status = link.request("DELETE", "/stopped", Link.NO_HEADERS, null).status;
            isDone = status == 204 || status == 404 || status == 405;
        } catch (ForeignResponseException e) {
            // An older gateway has nothing to withdraw, whoever has responded.
            isDone = link.isGatewayOlder() && (e.status == 404 || e.status == 405);
        } catch (IOException e) {
            isDone = false;
        }
        if (isDone) {
            database.write(() -> {
                storage.execute("DELETE FROM mqe_accepted_restores");
                return null;
            });
        }
    }

    private Response reserve(Link link, long request, Reservation reservation) throws IOException, DeviceException {
        long last = Database.number(database.state("last_reserved"));
        long requests = database.read(this::countReservations);
        long earlierRanged = Math.min(rangedRequests, requests - 1);
        boolean hasRange = last != 0 && link.hasBatches();
        rangedRequests = hasRange ? earlierRanged + 1 : earlierRanged;
        String expected = hasRange ? (last + 1) + "-" + (last + rangedRequests) + "-" + (last + requests) : "new";
        Response response;
        try {
            response = reservation.request(expected);
        } catch (ConnectException e) {
            cancel(request, earlierRanged);
            throw e;
        } catch (ForeignResponseException e) {
            if (e.wasIntercepted) {
                cancel(request, earlierRanged);
            }
            throw e;
        }
        if ((response.status < 300 || response.status == 412) && response.number("Mq-Incarnation") > 0) {
            rangedRequests = 0;
            return response;
        }
        if (WITHOUT_EFFECT.contains(response.status)) {
            cancel(request, earlierRanged);
        }
        throw link.unexpected(response);
    }

    /** Forgets a request that has had no effect. */
    private void cancel(long request, long earlierRanged) throws StorageException {
        database.write(() -> forget(request));
        rangedRequests = earlierRanged;
    }

    /** Returns the evidence of a restore, or null if this database's own requests account for the number. */
    private String compare(long request, long number) throws StorageException {
        long last = Database.number(database.state("last_reserved"));
        long highest = last + countReservations();
        if (last != 0 && number > highest) {
            return record("the gateway issued incarnation " + number + " instead of at most " + highest);
        }
        forget(request);
        if (number <= last) {
            Link.LOG.warning("the gateway has lost part of this device's history; it may repeat messages");
            storage.execute("UPDATE mqe_state SET incarnation = 0 WHERE incarnation >= ?", number);
        } else if (last != 0) {
            // The skipped numbers went to earlier requests, which are therefore no longer in flight.
            storage.execute("DELETE FROM mqe_reservations WHERE id IN (SELECT id FROM mqe_reservations ORDER BY id LIMIT ?)",
                    number - last - 1);
        }
        storage.execute("DELETE FROM mqe_reservations WHERE ABS(? - asked_ms) > ?", System.currentTimeMillis(), IN_FLIGHT_MILLIS);
        storage.execute("UPDATE mqe_state SET last_reserved = ?", number);
        return null;
    }

    private long countReservations() throws StorageException {
        return Database.number(storage.query("SELECT COUNT(*) FROM mqe_reservations").get(0)[0]);
    }

    private void requireNoEvidence() throws DeviceException {
        String evidence = (String) database.state("restore_evidence");
        if (evidence != null) {
            throw new RestoredDatabaseException(evidence);
        }
    }

    private Void forget(long request) throws StorageException {
        storage.execute("DELETE FROM mqe_reservations WHERE id = ?", request);
        return null;
    }

    private String record(String evidence) throws StorageException {
        storage.execute("UPDATE mqe_state SET restore_evidence = ?", evidence);
        return evidence;
    }
}
