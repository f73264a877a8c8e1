package mqe.device;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.logging.Level;

/** Sends the outbox in order, one entry at a time. */
final class Sender {
    private static final byte[] APPLIED = "applied".getBytes(StandardCharsets.UTF_8);

    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final Link link;
    private final Semaphore wakeUps = new Semaphore(0);
    private long conflictingResult;

    Sender(Database database, Outbox outbox, RestoreGuard guard, Link link) {
        this.database = database;
        this.outbox = outbox;
        this.guard = guard;
        this.link = link;
    }

    /** Sends until the link is closed, or until the outbox is empty if {@code untilEmpty} is set. Returns whether it is empty. */
    boolean run(boolean untilEmpty) throws DeviceException, InterruptedException {
        while (true) {
            wakeUps.drainPermits();
            Boolean found = link.retry(this::sendFirst);
            if (found == null || (!found && untilEmpty)) {
                return found != null;
            }
            if (!found) {
                wakeUps.acquire();
            }
        }
    }

    /** Makes the sender check its link and the outbox. */
    void wake() {
        if (wakeUps.availablePermits() == 0) {
            wakeUps.release();
        }
    }

    /** Returns false if the outbox is empty. */
    private boolean sendFirst() throws IOException, DeviceException {
        guard.coverStart(link);
        OutboxEntry entry = outbox.first();
        if (entry == null) {
            return false;
        }
        guard.coverEntry(link, entry);
        Response response = entry.isResult ? postResult(entry) : postPut(entry);
        if (response.status == (entry.isResult ? 204 : 201)) {
            outbox.markSent(entry);
        } else if (isRefusal(entry, response)) {
            outbox.markRefused(entry, response.toString());
            Link.LOG.log(Level.WARNING, "the gateway refused an entry for {0}, which Device.refused() lists: {1}",
                    new Object[] {entry.target, response});
        } else {
            throw link.unexpected(response);
        }
        return true;
    }

    private Response postResult(OutboxEntry entry) throws IOException, DeviceException {
        return link.request("POST", "/results/" + Syntax.encode(entry.target), entry.headers, entry.body());
    }

    private Response postPut(OutboxEntry entry) throws IOException, DeviceException {
        long incarnation = Database.number(database.state("incarnation"));
        boolean isFirstAttempt = incarnation == 0 || entry.sequence == 0;
        if (incarnation == 0) {
            incarnation = guard.startNumbering(link);
        }
        long sequence = isFirstAttempt ? outbox.assignSequence(entry) : entry.sequence;
        Map<String, String> headers = new LinkedHashMap<>(entry.headers);
        headers.put("Mq-Incarnation", Long.toString(incarnation));
        headers.put("Mq-Sequence", Long.toString(sequence));
        Response response = link.request("POST", "/queues/" + Syntax.encode(entry.target), headers, entry.body);
        if (response.status == 409) {
            // A gateway that was itself restored also responds with 409. A checkpoint then discards the incarnation.
            guard.checkpoint(link);
            if (Database.number(database.state("incarnation")) != 0) {
                throw guard.stop(response.toString());
            }
        }
        // A genuine repeat is of the latest put, which the gateway can always verify.
        String repeat = response.header("Mq-Repeat");
        if (repeat != null && (isFirstAttempt || !repeat.equals("verified"))) {
            throw guard.stop("the gateway already has put number " + sequence);
        }
        return response;
    }

    private boolean isRefusal(OutboxEntry entry, Response response) {
        switch (response.status) {
            case 400:
            case 413:
            case 422:
                return true;
            case 403:
                return response.hasReason();
            case 404:
                return entry.isResult;
            case 409:
                // This refuses a failure after a success, but can also be the temporary effect of another login.
                boolean isRepeated = conflictingResult == entry.id();
                conflictingResult = entry.id();
                return entry.isResult && isRepeated && !Arrays.equals(entry.body(), APPLIED);
            default:
                return false;
        }
    }
}
