package mqe.device;

import static mqe.device.MockGateway.LOST;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.file.Files;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class RestoreTest extends Fixture {
    @Test
    void olderCopyIsDetectedWithoutAPut() throws Exception {
        gateway.script("/next", message("u1", "a"));
        runUntil(this::record, seen("/next", 2));
        Files.copy(directory.resolve("till.db"), directory.resolve("backup.db"));
        assertEquals(2, gateway.counter.get(), "one checkpoint at the start, and one for the message");
        device.flush();
        openDatabase("backup.db");
        assertThrows(RestoredDatabaseException.class, () -> device.run(this::record));
        assertEquals(2, gateway.requests("/next").size());
    }

    @Test
    void detectionLastsUntilItIsAccepted() throws Exception {
        device.flush();
        send("a");
        gateway.counter.incrementAndGet();
        assertThrows(RestoredDatabaseException.class, device::flush);
        openDatabase("till.db");
        assertThrows(RestoredDatabaseException.class, device::flush);
        device.acceptRestore(false);
        send("b");
        device.flush();
        assertItems(bodies(device.refused(9)), "a");
        assertItems(gateway.puts(), "5/1 b");
    }

    @ParameterizedTest
    @ValueSource(strings = {"conflict", "verified", "unverified"})
    void reusedNumberStopsTheDevice(String signal) throws Exception {
        gateway.script("/queues/", signal.equals("conflict") ? response(409, "") : response(201, "", "Mq-Repeat: " + signal));
        send("a");
        assertThrows(RestoredDatabaseException.class, device::flush);
        device.acceptRestore(true);
        device.flush();
        assertItems(gateway.puts(), "2/1 a", gateway.counter + "/1 a");
    }

    @Test
    void repeatAfterARestartIsNotARestore() throws Exception {
        gateway.script("/body", response(401, ""));
        gateway.script("/queues/", response(401, ""), response(201, "", "Mq-Repeat: verified"));
        send("a");
        assertThrows(AccessDeniedException.class, device::flush);
        openDatabase("till.db");
        device.acceptRestore(true);
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/1 a");
    }

    @Test
    void lostAndLateReservationsAreNotARestore() throws Exception {
        device.flush();
        gateway.script("/incarnations", LOST, LOST, response(503, ""));
        // One of the three failed requests reaches the counter only after the next success.
        gateway.counter.decrementAndGet();
        device.flush();
        gateway.counter.incrementAndGet();
        device.flush();
        gateway.counter.incrementAndGet();
        assertThrows(RestoredDatabaseException.class, device::flush);
    }

    @Test
    void outageDoesNotHideARestore() throws Exception {
        device.flush();
        gateway.script("HEAD", response(503, ""), response(503, ""), response(503, ""));
        gateway.counter.incrementAndGet();
        assertThrows(RestoredDatabaseException.class, device::flush);
    }

    @Test
    void stopIsReportedAtEachStartAndWithdrawnAfterAcceptance() throws Exception {
        device.flush();
        gateway.counter.incrementAndGet();
        gateway.script("POST /v1/devices/DEV%3A1/stopped", response(503, ""));
        assertThrows(RestoredDatabaseException.class, device::flush);
        assertThrows(RestoredDatabaseException.class, () -> device.run(this::record));
        assertEquals(3, gateway.requests("/stopped").size());
        assertEquals("the gateway issued incarnation 3 instead of at most 2", gateway.requests("/stopped").get(1).body);

        device.acceptRestore(true);
        openDatabase("till.db");
        gateway.script("DELETE", response(503, ""));
        for (int i = 0; i < 3; i++) {
            device.flush();
        }
        assertEquals(2, gateway.requests("DELETE /v1/devices/DEV%3A1/stopped").size());
    }

    @Test
    void restoredGatewayGetsANewIncarnation() throws Exception {
        gateway.counter.set(10);
        send("a");
        device.flush();
        gateway.counter.set(3);
        send("b");
        device.flush();
        assertItems(gateway.puts(), "12/1 a", "5/1 b");
    }
}
