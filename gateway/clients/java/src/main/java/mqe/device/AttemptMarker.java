package mqe.device;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.logging.Level;

/**
 * Remembers the message that is being handled, so that a failure or crash on it is reported later.
 *
 * <p>The uid is also in the file DATABASE-attempt. That is not synced, because a power cut need not count.
 */
final class AttemptMarker {
    /** Null for a database in memory. */
    private final File file;
    private String uid = "";

    AttemptMarker(String database) {
        file = database == null || database.isEmpty() ? null : new File(database + "-attempt");
    }

    boolean outlastsCrash() {
        return file != null;
    }

    void begin(String begun) {
        uid = begun;
        if (file != null) {
            try (OutputStream out = new FileOutputStream(file)) {
                out.write(uid.getBytes(StandardCharsets.UTF_8));
            } catch (IOException e) {
                Link.LOG.log(Level.FINE, "cannot write " + file, e);
            }
        }
    }

    void end() {
        uid = "";
        if (file != null) {
            file.delete();
        }
    }

    /** Returns the uid of an attempt that has not ended, or an empty string. */
    String unfinished() {
        if (uid.isEmpty() && file != null && file.exists()) {
            try {
                return new String(DownloadDirectory.read(file), StandardCharsets.UTF_8);
            } catch (IOException e) {
                Link.LOG.log(Level.FINE, "cannot read " + file, e);
            }
        }
        return uid;
    }
}
