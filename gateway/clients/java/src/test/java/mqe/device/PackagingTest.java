package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Files;
import java.nio.file.Paths;
import org.junit.jupiter.api.Test;

class PackagingTest {
    /** The library has its own copy, because it is also built outside the repository. */
    @Test
    void licenceIsTheRepositorys() throws Exception {
        assertEquals(Files.readAllLines(Paths.get("../../../LICENSE")), Files.readAllLines(Paths.get("target/classes/META-INF/LICENSE")));
    }
}
