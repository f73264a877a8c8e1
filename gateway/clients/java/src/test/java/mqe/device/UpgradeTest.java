package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Collections;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The files of a released version open whole. The fixture's README describes them. */
class UpgradeTest extends Fixture {
    private static final Path FIXTURE = Paths.get("../../../tests/fixtures/release-04cff139/java");
    private static final String HANDLED_UID = "2f1def35ca66d786ed9a4370883bc9e9-1-5";
    private static final String HANDLED_MESSAGE_ID = "7f05aa4e560f22b5c3871d9faf186ab6703c4c9ef8ec54ab";
    private static final String UPDATE = String.join("", Collections.nCopies(40_000, "update "));

    @BeforeEach
    void openReleasedFiles() throws Exception {
        Path copy = directory.resolve("released");
        String download = "till.db-downloads/" + MockGateway.digest(UPDATE) + ".part";
        Files.createDirectories(copy.resolve(download).getParent());
        Files.copy(FIXTURE.resolve(download), copy.resolve(download));
        Files.copy(FIXTURE.resolve("till.db"), copy.resolve("till.db"));

        openDatabase("released/till.db");
        gateway.counter.set(4);
    }

    @Test
    void pendingPutsKeepTheirNumbers() throws Exception {
        gateway.script("/queues/", MockGateway.response(201, "", "Mq-Repeat: verified"));
        device.flush();

        assertItems(gateway.puts(), "3/3 unacknowledged", "3/4 unsent");
        assertEquals("shop=north", gateway.requests("/DEV.QUEUE.1").get(1).headers.get("Mq-Properties"));
        assertEquals(1, gateway.requests("/results/" + HANDLED_MESSAGE_ID).size());
        assertItems(bodies(device.refused(9)), "refused");
    }

    @Test
    void handledMessageIsOnlyConfirmed() throws Exception {
        gateway.script("/next", message(HANDLED_UID, "order"), message("u2", "new"));
        runUntil(this::record, seen("DELETE", 2));

        assertItems(ledger(), "order", "new");
    }

    @Test
    void downloadResumes() throws Exception {
        gateway.add("update", UPDATE);
        runUntil(this::record, seen("DELETE", 1));

        assertItems(ledger(), "order", UPDATE);
        assertTrue(gateway.served.get() < UPDATE.length());
    }
}
