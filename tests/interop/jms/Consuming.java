// Listeners, connection consumers, read-ahead, and stopping or closing at awkward moments.

import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.Queue;
import javax.jms.ServerSession;
import javax.jms.Session;

final class Consuming {
    private static final String READ_AHEAD = "?readAheadAllowed=1";

    private Consuming() { }

    public static void listenerKeepsOrderAcrossStopAndStart() throws Exception {
        for (String options : List.of("", READ_AHEAD)) {
            Queue queue = Rig.queue(options);
            BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
            try (Connection connection = Rig.connect()) {
                connection.createSession().createConsumer(queue).setMessageListener(m -> seen.add(Rig.number(m)));
                Rig.fill(queue, 300, 7);
                List<Integer> found = new ArrayList<>();
                for (int round = 0; round < 10; round++) {
                    found.addAll(Rig.next(seen, 30));
                    connection.stop();
                    connection.start();
                }
                Rig.same(Rig.numbers(0, 300), found);
            }
            Rig.same(List.of(), Rig.drain(queue));
        }
    }

    /** A commit or rollback in one listener must not cover a message that is on its way to another. */
    public static void listenersOfOneSessionTakeTurns() throws Exception {
        BlockingQueue<String> committed = new LinkedBlockingQueue<>();
        AtomicInteger calls = new AtomicInteger();
        List<Queue> queues = List.of(Rig.queue(""), Rig.queue(""), Rig.queue(""));
        try (Connection connection = Rig.factory().createConnection()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            for (Queue queue : queues) {
                Rig.fill(queue, 40, 1);
                session.createConsumer(queue).setMessageListener(message -> Rig.unchecked(() -> {
                    if (calls.incrementAndGet() % 5 == 0) {
                        session.rollback();
                    } else {
                        session.commit();
                        committed.add(message.getJMSMessageID());
                    }
                }));
            }
            connection.start();
            Rig.same(120L, Rig.next(committed, 120).stream().distinct().count());
        }
        for (Queue queue : queues) {
            Rig.same(List.of(), Rig.drain(queue));
        }
    }

    public static void closingABusyListenerLosesNothing() throws Exception {
        for (String options : List.of("", READ_AHEAD)) {
            Queue queue = Rig.queue(options);
            Rig.fill(queue, 600, 2);
            BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
            List<Integer> found = new ArrayList<>();
            for (int round = 0; round < 18 && found.size() < 500; round++) {
                try (Connection connection = Rig.connect()) {
                    Session session = connection.createSession();
                    MessageConsumer consumer = session.createConsumer(queue);
                    consumer.setMessageListener(message -> seen.add(Rig.number(message)));
                    found.addAll(Rig.next(seen, 3));
                    List.<AutoCloseable>of(consumer, session, connection).get(round % 3).close();
                }
                seen.drainTo(found);
            }
            found.addAll(Rig.drain(queue));
            Rig.same(Rig.numbers(0, 600), found);
        }
    }

    public static void aRemovedListenerTakesNothing() throws Exception {
        Queue removed = Rig.queue("");
        Queue kept = Rig.queue("");
        BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession();
            MessageConsumer consumer = session.createConsumer(removed);
            MessageConsumer closed = session.createConsumer(removed);
            session.createConsumer(kept).setMessageListener(message -> seen.add(Rig.number(message)));
            consumer.setMessageListener(message -> seen.add(-1));
            closed.setMessageListener(message -> seen.add(-2));
            consumer.setMessageListener(null);
            closed.close();
            Rig.fill(removed, 3, 1);
            Rig.fill(kept, 3, 1);
            Rig.same(Rig.numbers(0, 3), Rig.next(seen, 3));
        }
        Rig.same(Rig.numbers(0, 3), Rig.drain(removed));
    }

    /** Very short waits make messages cross the client's repeated request. */
    public static void receivesThatTimeOutLoseNothing() throws Exception {
        for (String options : List.of("", READ_AHEAD)) {
            Queue queue = Rig.queue(options);
            try (Connection connection = Rig.connect()) {
                MessageConsumer consumer = connection.createSession().createConsumer(queue);
                CompletableFuture<Void> sender = CompletableFuture.runAsync(() -> Rig.unchecked(() -> {
                    for (int round = 0; round < 40; round++) {
                        Rig.fill(queue, 3, 3);
                    }
                }));
                for (int count = 0; count < 120;) {
                    boolean allSent = sender.isDone();
                    Message message = consumer.receive(allSent ? Rig.WAIT_MS : 1);
                    if (message != null || allSent) {
                        Rig.same(count++ % 3, Rig.number(message));
                    }
                }
                sender.get();
            }
        }
    }

    public static void readAheadLeavesPersistentMessagesOnTheQueue() throws Exception {
        Queue queue = Rig.queue(READ_AHEAD);
        Rig.fill(queue, 30, 10);
        try (Connection connection = Rig.connect()) {
            MessageConsumer consumer = connection.createSession().createConsumer(queue);
            for (int n = 0; n < 15; n++) {
                Rig.same(n, Rig.number(consumer.receive(Rig.WAIT_MS)));
            }
        }
        List<Integer> left = Rig.drain(queue);
        Rig.same(Rig.numbers(20, 30), left.subList(left.size() - 10, left.size()));
    }

    public static void closingEndsAWaitingReceive() throws Exception {
        Queue queue = Rig.queue("");
        for (int what = 0; what < 3; what++) {
            try (Connection connection = Rig.connect()) {
                Session session = connection.createSession();
                MessageConsumer consumer = session.createConsumer(queue);
                CompletableFuture<Message> received = waitingReceive(consumer);
                List.<AutoCloseable>of(consumer, session, connection).get(what).close();
                Rig.same(null, received.get(Rig.WAIT_MS, TimeUnit.MILLISECONDS));
                Rig.fill(queue, 1, 1);
                Rig.same(List.of(0), Rig.drain(queue));
            }
        }
    }

    public static void aStoppedConnectionDeliversNothing() throws Exception {
        Queue queue = Rig.queue("");
        try (Connection connection = Rig.connect()) {
            waitingReceive(connection.createSession().createConsumer(queue));
            connection.stop();
            Rig.fill(queue, 1, 1);
            Rig.same(List.of(0), Rig.drain(queue));
        }
    }

    public static void connectionConsumerFeedsItsSessions() throws Exception {
        Queue queue = Rig.queue("");
        BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
        BlockingQueue<ServerSession> pool = new LinkedBlockingQueue<>();
        try (Connection connection = Rig.factory().createConnection()) {
            for (int i = 0; i < 3; i++) {
                Session session = connection.createSession();
                session.setMessageListener(message -> seen.add(Rig.number(message)));
                pool.add(new Pooled(session, pool));
            }
            connection.createConnectionConsumer(queue, "n >= 10", () -> {
                try {
                    return Rig.next(pool);
                } catch (InterruptedException e) {
                    throw new JMSException("interrupted");
                }
            }, 1);
            connection.start();
            Rig.fill(queue, 50, 2);
            List<Integer> found = Rig.next(seen, 40);
            Collections.sort(found);
            Rig.same(Rig.numbers(10, 50), found);
        }
        Rig.same(Rig.numbers(0, 10), Rig.drain(queue));
    }

    public static void exceptionListenerHearsOfABrokenConnection() throws Exception {
        BlockingQueue<JMSException> failures = new LinkedBlockingQueue<>();
        try (Relay relay = new Relay()) {
            MQConnectionFactory factory = Rig.factory();
            factory.setPort(relay.port());
            Connection connection = factory.createConnection();
            connection.setExceptionListener(failures::add);
            connection.createSession().createConsumer(Rig.queue("")).setMessageListener(message -> { });
            connection.start();
            relay.cut();
            Rig.same(2009, Rig.reason(Rig.next(failures)));
        }
    }

    public static void aListenerContinuesAfterAutomaticReconnection() throws Exception {
        Queue queue = Rig.queue("");
        BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
        try (Relay relay = new Relay()) {
            MQConnectionFactory factory = Rig.factory();
            factory.setPort(relay.port());
            factory.setClientReconnectOptions(WMQConstants.WMQ_CLIENT_RECONNECT);
            try (Connection connection = factory.createConnection()) {
                connection.createSession().createConsumer(queue, "n > 0").setMessageListener(m -> seen.add(Rig.number(m)));
                connection.start();
                relay.cut();
                Rig.fill(queue, 4, 1);
                Rig.same(Rig.numbers(1, 4), Rig.next(seen, 3));
            }
        }
    }

    /** Starts a receive in another thread, and returns when that thread is blocked. */
    private static CompletableFuture<Message> waitingReceive(MessageConsumer consumer) throws JMSException {
        CompletableFuture<Message> received = new CompletableFuture<>();
        Thread thread = new Thread(() -> Rig.unchecked(() -> received.complete(consumer.receive())));
        thread.start();
        while (thread.getState() == Thread.State.RUNNABLE) {
            Thread.yield();
        }
        // A few round trips, so that the request has arrived.
        Rig.connect().close();
        return received;
    }

    private record Pooled(Session session, BlockingQueue<ServerSession> pool) implements ServerSession {
        @Override
        public Session getSession() {
            return session;
        }

        @Override
        public void start() {
            new Thread(() -> {
                session.run();
                pool.add(this);
            }).start();
        }
    }
}
