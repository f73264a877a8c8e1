package mqe.device;

import java.io.File;

/** Another process, or another device in this one, sends and receives with the same database. Nothing was changed. */
public final class DatabaseInUseException extends DeviceException {
    private static final long serialVersionUID = 1L;

    DatabaseInUseException(String holder, File lock) {
        super(holder + " already runs this device and holds the lock on " + lock + "; stop it first, or use only Device.transaction here",
                null);
    }
}
