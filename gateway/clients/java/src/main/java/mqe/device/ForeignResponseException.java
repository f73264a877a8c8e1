package mqe.device;

import java.io.IOException;

/** A response from a proxy or portal instead of the gateway. It counts as an outage. */
final class ForeignResponseException extends IOException {
    private static final long serialVersionUID = 1L;
    private static final String TOO_LARGE = "; raise the proxy's limit on a request, such as client_max_body_size in nginx";

    final int status;
    /** Whether the request certainly had no effect at the gateway. */
    final boolean wasIntercepted;

    ForeignResponseException(Response response) {
        super("the response is not the gateway's: " + response + (response.status == 413 ? TOO_LARGE : ""));
        status = response.status;
        // A 201 can be the gateway's own with truncated headers, or that of an older node which has taken over since the probe.
        boolean mayBeAccepted = status == 201 && (!response.isComplete || response.resemblesOlderGateway());
        wasIntercepted = status >= 200 && status < 500 && !mayBeAccepted;
    }
}
