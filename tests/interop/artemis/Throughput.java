// Measures persistent sends and receives of 1 KiB in transactions of 50. Arguments: MESSAGES, then the ports of Artemis brokers.
// Prints "PROVIDER THREADS SENDS RECEIVES" in messages a second for each round, and "listeners COUNT RATE".

import java.io.DataInputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.function.IntFunction;
import javax.jms.BytesMessage;
import javax.jms.Connection;
import javax.jms.ConnectionFactory;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

final class Throughput {
    private static final byte[] BODY = new byte[1024];
    private static final int BATCH = 50;
    private static final int ROUNDS = 7;

    private Throughput() { }

    /** A server, and how its queue names are written. */
    private record Provider(ConnectionFactory factory, String queue) { }

    public static void main(String[] args) throws Exception {
        int messages = Integer.parseInt(args[0]);
        Map<String, Provider> providers = new LinkedHashMap<>();
        providers.put("gateway", new Provider(Rig.factory(), "queue:///DEV.JMS.%d"));
        providers.put("gateway-async", new Provider(Rig.factory(), "queue:///DEV.JMS.%d?putAsyncAllowed=1"));
        for (int i = 1; i < args.length; i++) {
            providers.put("artemis-" + i, new Provider(new ActiveMQConnectionFactory("tcp://127.0.0.1:" + args[i]), "q%d"));
        }
        for (int round = 0; round < ROUNDS; round++) {
            for (int threads : new int[] {1, 10}) {
                for (Map.Entry<String, Provider> provider : providers.entrySet()) {
                    System.out.println(provider.getKey() + " " + threads + " " + transfer(provider.getValue(), threads, messages));
                }
                double floor = pingPong(threads, messages);
                System.out.println("floor " + threads + " " + floor + " " + floor);
            }
            for (int listeners : new int[] {1, 200}) {
                System.out.println("listeners " + listeners + " " + listen(listeners, messages / 10));
            }
        }
        System.exit(0);
    }

    private static String transfer(Provider provider, int threads, int messages) throws Exception {
        List<Connection> connections = new ArrayList<>();
        List<Session> sessions = new ArrayList<>();
        List<Queue> queues = new ArrayList<>();
        for (int i = 0; i < threads; i++) {
            connections.add(provider.factory().createConnection());
            connections.get(i).start();
            sessions.add(connections.get(i).createSession(Session.SESSION_TRANSACTED));
            queues.add(sessions.get(i).createQueue(provider.queue().formatted(i + 1)));
        }
        double sends = rate(threads, messages, i -> () -> {
            MessageProducer producer = sessions.get(i).createProducer(queues.get(i));
            inBatches(sessions.get(i), messages / threads, () -> {
                BytesMessage message = sessions.get(i).createBytesMessage();
                message.writeBytes(BODY);
                producer.send(message);
            });
        });
        double receives = rate(threads, messages, i -> () -> {
            MessageConsumer consumer = sessions.get(i).createConsumer(queues.get(i));
            inBatches(sessions.get(i), messages / threads,
                    () -> Rig.same(BODY.length, consumer.receive(Rig.WAIT_MS).getBody(byte[].class).length));
        });
        for (Connection connection : connections) {
            connection.close();
        }
        return sends + " " + receives;
    }

    private static void inBatches(Session session, int messages, Rig.Action step) throws Exception {
        for (int done = 1; done <= messages; done++) {
            step.run();
            if (done % BATCH == 0 || done == messages) {
                session.commit();
            }
        }
    }

    /** Sends one message at a time to a queue on which so many listeners wait. */
    private static double listen(int listeners, int messages) throws Exception {
        Semaphore arrived = new Semaphore(0);
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession();
            Queue queue = session.createQueue("queue:///DEV.JMS.1?persistence=1");
            for (int i = 0; i < listeners; i++) {
                connection.createSession().createConsumer(queue).setMessageListener(message -> arrived.release());
            }
            MessageProducer producer = session.createProducer(queue);
            return rate(1, messages, i -> () -> {
                for (int done = 0; done < messages; done++) {
                    producer.send(session.createTextMessage("wake up"));
                    arrived.acquire();
                }
            });
        }
    }

    /** The floor of a client that needs a round trip for each message: an echo of the same bytes, with no server behind it. */
    private static double pingPong(int threads, int messages) throws Exception {
        try (ServerSocket listener = new ServerSocket(0, threads, InetAddress.getLoopbackAddress())) {
            return rate(2 * threads, messages, i -> () -> {
                boolean asks = i % 2 == 0;
                try (Socket socket = asks ? new Socket(listener.getInetAddress(), listener.getLocalPort()) : listener.accept()) {
                    socket.setTcpNoDelay(true);
                    DataInputStream input = new DataInputStream(socket.getInputStream());
                    byte[] buffer = new byte[BODY.length];
                    for (int step = asks ? 0 : 1, last = step + 2 * (messages / threads); step < last; step++) {
                        if (step % 2 == 0) {
                            socket.getOutputStream().write(buffer);
                        } else {
                            input.readFully(buffer);
                        }
                    }
                }
            });
        }
    }

    private static double rate(int threads, int messages, IntFunction<Rig.Action> work) {
        long start = System.nanoTime();
        CompletableFuture<?>[] all = new CompletableFuture<?>[threads];
        for (int i = 0; i < threads; i++) {
            Rig.Action action = work.apply(i);
            all[i] = CompletableFuture.runAsync(() -> Rig.unchecked(action), task -> new Thread(task).start());
        }
        CompletableFuture.allOf(all).join();
        return messages * 1e9 / (System.nanoTime() - start);
    }
}
