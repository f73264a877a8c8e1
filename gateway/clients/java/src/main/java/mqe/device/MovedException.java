package mqe.device;

/** The device has moved to a gateway that is not in its address list. The outbox is kept. */
public final class MovedException extends DeviceException {
    private static final long serialVersionUID = 1L;

    MovedException(Response response) {
        super("the device has moved (" + response + "); add the new gateway to its addresses", null);
    }
}
