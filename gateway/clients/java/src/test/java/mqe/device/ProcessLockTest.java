package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.file.Paths;
import java.sql.Connection;
import java.sql.DriverManager;
import org.junit.jupiter.api.Test;

class ProcessLockTest extends Fixture {
    private static final int REFUSED = 3;

    /** The second process. */
    public static void main(String[] args) throws Exception {
        try (Connection other = DriverManager.getConnection("jdbc:sqlite:" + args[1])) {
            Device.open(options(args[0]), new JdbcStorage(other)).flush();
        } catch (DatabaseInUseException e) {
            System.exit(REFUSED);
        }
    }

    @Test
    void secondProcessIsRefusedUntilClose() throws Exception {
        Device earlier = device;
        earlier.flush();
        reopen(options(gateway.url()));
        gateway.script("/next", message("u1", "a"));
        assertThrows(DatabaseInUseException.class, () -> device.run((message, transaction) -> earlier.flush()));

        // Neither the refusal nor this may drop the lock.
        earlier.close();
        assertEquals(REFUSED, flushInAnotherProcess());
        device.close();
        assertEquals(0, flushInAnotherProcess());
    }

    private int flushInAnotherProcess() throws Exception {
        String java = Paths.get(System.getProperty("java.home"), "bin", "java").toString();
        return new ProcessBuilder(java, "-XX:TieredStopAtLevel=1", "-cp", System.getProperty("java.class.path"), getClass().getName(),
                gateway.url(), directory.resolve("till.db").toString()).start().waitFor();
    }
}
