package mqe.device;

/** The gateway refused the device or its credentials. The outbox is kept. */
public final class AccessDeniedException extends DeviceException {
    private static final long serialVersionUID = 1L;

    AccessDeniedException(Response response) {
        super("the gateway refused the device (" + response + "); check its id, its token or certificate, and that it is enabled", null);
    }
}
