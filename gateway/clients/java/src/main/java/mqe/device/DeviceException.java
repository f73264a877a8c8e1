package mqe.device;

/** An error that stops a device. A network outage is not one: the device retries. */
public abstract class DeviceException extends Exception {
    private static final long serialVersionUID = 1L;

    DeviceException(String message, Throwable cause) {
        super(message, cause);
    }
}
