package mqe.device;

import org.junit.jupiter.api.Nested;

/** Repeats the protocol's tests against a gateway that does not mark its responses. */
class OlderGatewayTest {
    @Nested
    class Sending extends SendingTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }

    @Nested
    class Receiving extends ReceivingTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }

    @Nested
    class Restore extends RestoreTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }

    @Nested
    class Proxy extends ProxyTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }

    @Nested
    class Holding extends HoldTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }

    @Nested
    class Download extends DownloadTest {
        @Override
        boolean isGatewayOlder() {
            return true;
        }
    }
}
