// The JMS client of the `compare` benchmark. It runs one command for each line of standard input, and then prints "done":
// "send SERVER COUNT", "send-async SERVER COUNT", "receive SERVER COUNT" or "ping-pong - COUNT".
// SERVER is a gateway's port, or the URL of an Artemis broker. Messages are persistent and have 1 KiB.

import com.ibm.mq.jms.MQConnectionFactory;
import java.io.DataInputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.SplittableRandom;
import javax.jms.BytesMessage;
import javax.jms.Connection;
import javax.jms.ConnectionFactory;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Session;

final class Throughput {
    private static final int BYTES = 1024;
    private static final int BATCH = 50;
    private static final String ARTEMIS = "org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory";
    private static final SplittableRandom RANDOM = new SplittableRandom();
    private static final Map<String, Session> SESSIONS = new HashMap<>();

    private Throughput() { }

    public static void main(String[] args) throws Exception {
        Scanner input = new Scanner(System.in);
        while (input.hasNext()) {
            String command = input.next();
            String server = input.next();
            int count = input.nextInt();
            String queue = server.startsWith("tcp:") ? "q1" : "queue:///DEV.JMS.1";
            switch (command) {
                case "send" -> send(session(server), queue, count);
                case "send-async" -> send(session(server), queue + "?putAsyncAllowed=1", count);
                case "receive" -> receive(session(server), queue, count);
                default -> pingPong(count);
            }
            System.out.println("done");
        }
        System.exit(0);
    }

    private static Session session(String server) throws Exception {
        if (!SESSIONS.containsKey(server)) {
            Connection connection = factory(server).createConnection();
            connection.start();
            SESSIONS.put(server, connection.createSession(Session.SESSION_TRANSACTED));
        }
        return SESSIONS.get(server);
    }

    /** Loads Artemis by name, because it is optional. */
    private static ConnectionFactory factory(String server) throws Exception {
        if (server.startsWith("tcp:")) {
            return (ConnectionFactory) Class.forName(ARTEMIS).getConstructor(String.class).newInstance(server);
        }
        MQConnectionFactory factory = Rig.factory();
        factory.setPort(Integer.parseInt(server));
        return factory;
    }

    private static void send(Session session, String queue, int count) throws Exception {
        byte[] body = new byte[BYTES];
        try (MessageProducer producer = session.createProducer(session.createQueue(queue))) {
            inBatches(session, count, () -> {
                RANDOM.nextBytes(body);
                BytesMessage message = session.createBytesMessage();
                message.writeBytes(body);
                producer.send(message);
            });
        }
    }

    private static void receive(Session session, String queue, int count) throws Exception {
        try (MessageConsumer consumer = session.createConsumer(session.createQueue(queue))) {
            inBatches(session, count, () -> Rig.same(BYTES, consumer.receive(Rig.WAIT_MS).getBody(byte[].class).length));
        }
    }

    private static void inBatches(Session session, int count, Rig.Action step) throws Exception {
        for (int done = 1; done <= count; done++) {
            step.run();
            if (done % BATCH == 0 || done == count) {
                session.commit();
            }
        }
    }

    /** Echoes the same number of bytes, which is the limit for a client that needs a round trip for each message. */
    private static void pingPong(int count) throws Exception {
        try (ServerSocket listener = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
                Socket client = new Socket(listener.getInetAddress(), listener.getLocalPort());
                Socket server = listener.accept()) {
            Thread echo = new Thread(() -> Rig.unchecked(() -> exchange(server, 1, count)));
            echo.start();
            exchange(client, 0, count);
            echo.join();
        }
    }

    /** Writes in even steps and reads in odd ones. */
    private static void exchange(Socket socket, int firstStep, int count) throws Exception {
        socket.setTcpNoDelay(true);
        DataInputStream input = new DataInputStream(socket.getInputStream());
        byte[] buffer = new byte[BYTES];
        for (int step = firstStep; step < firstStep + 2 * count; step++) {
            if (step % 2 == 0) {
                socket.getOutputStream().write(buffer);
            } else {
                input.readFully(buffer);
            }
        }
    }
}
