// A TCP relay to the gateway whose connections can be cut.

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;

final class Relay implements AutoCloseable {
    private final ServerSocket listener = new ServerSocket(0, 10, InetAddress.getLoopbackAddress());
    private final List<Socket> sockets = new CopyOnWriteArrayList<>();

    Relay() throws IOException {
        background(() -> {
            while (!listener.isClosed()) {
                Socket client = listener.accept();
                Socket server = new Socket(listener.getInetAddress(), Rig.PORT);
                sockets.addAll(List.of(client, server));
                background(() -> client.getInputStream().transferTo(server.getOutputStream()));
                background(() -> server.getInputStream().transferTo(client.getOutputStream()));
            }
        });
    }

    int port() {
        return listener.getLocalPort();
    }

    void cut() throws IOException {
        for (Socket socket : sockets) {
            socket.close();
        }
    }

    @Override
    public void close() throws IOException {
        listener.close();
        cut();
    }

    private static void background(Rig.Action action) {
        Thread thread = new Thread(() -> Rig.unchecked(action));
        // Every thread ends with an exception when its socket is closed.
        thread.setUncaughtExceptionHandler((ended, cause) -> { });
        thread.setDaemon(true);
        thread.start();
    }
}
