// What the JMS checks share: connection settings, fresh queues and assertions.

import com.ibm.mq.MQException;
import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import javax.jms.Connection;
import javax.jms.DeliveryMode;
import javax.jms.JMSContext;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;

/** Reads the system properties port, user, password, suite and wait. */
final class Rig {
    static final long WAIT_MS = Long.getLong("wait", 60_000);
    static final int PORT = Integer.getInteger("port");
    private static final AtomicInteger QUEUES = new AtomicInteger();

    private Rig() { }

    /** Code that may throw anything. */
    interface Action {
        void run() throws Exception;
    }

    static <T extends MQConnectionFactory> T configure(T factory) throws JMSException {
        factory.setTransportType(WMQConstants.WMQ_CM_CLIENT);
        factory.setHostName("127.0.0.1");
        factory.setPort(PORT);
        factory.setChannel("DEV.APP.SVRCONN");
        factory.setSSLCipherSuite(System.getProperty("suite"));
        if (System.getProperty("user") != null) {
            factory.setStringProperty(WMQConstants.USERID, System.getProperty("user"));
            factory.setStringProperty(WMQConstants.PASSWORD, System.getProperty("password"));
        }
        return factory;
    }

    static MQConnectionFactory factory() throws JMSException {
        return configure(new MQConnectionFactory());
    }

    static Connection connect() throws JMSException {
        Connection connection = factory().createConnection();
        connection.start();
        return connection;
    }

    /** Returns an unused one of the queues that the test has defined. The options are those of a queue URI. */
    static Queue queue(String options) throws JMSException {
        try (JMSContext context = factory().createContext()) {
            return context.createQueue("queue:///DEV.JMS." + QUEUES.incrementAndGet() + options);
        }
    }

    /** Sends the numbers from 0 in the property n. Multiples of `persistentEvery` are persistent. */
    static void fill(Queue queue, int count, int persistentEvery) throws JMSException {
        try (Connection connection = connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageProducer producer = session.createProducer(queue);
            for (int n = 0; n < count; n++) {
                Message message = session.createTextMessage("message " + n);
                message.setIntProperty("n", n);
                producer.setDeliveryMode(n % persistentEvery == 0 ? DeliveryMode.PERSISTENT : DeliveryMode.NON_PERSISTENT);
                producer.send(message);
            }
            session.commit();
        }
    }

    /** Takes all messages that are left, on a connection of its own. */
    static List<Integer> drain(Queue queue) throws JMSException {
        List<Integer> found = new ArrayList<>();
        try (Connection connection = connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageConsumer consumer = session.createConsumer(session.createQueue(queue.getQueueName()));
            for (Message message = consumer.receiveNoWait(); message != null; message = consumer.receiveNoWait()) {
                found.add(number(message));
            }
            session.commit();
        }
        return found;
    }

    static int number(Message message) {
        try {
            return message.getIntProperty("n");
        } catch (JMSException e) {
            throw new AssertionError(e);
        }
    }

    static List<Integer> numbers(int from, int to) {
        return IntStream.range(from, to).boxed().toList();
    }

    static <T> T next(BlockingQueue<T> events) throws InterruptedException {
        return Objects.requireNonNull(events.poll(WAIT_MS, TimeUnit.MILLISECONDS), "nothing arrived");
    }

    static <T> List<T> next(BlockingQueue<T> events, int count) throws InterruptedException {
        List<T> found = new ArrayList<>();
        while (found.size() < count) {
            found.add(next(events));
        }
        return found;
    }

    /** Runs code where checked exceptions are not allowed. */
    static void unchecked(Action action) {
        try {
            action.run();
        } catch (Exception e) {
            throw new AssertionError(e);
        }
    }

    /** Returns the exception with which the action fails. */
    static Exception failure(Action action) {
        try {
            action.run();
        } catch (Exception e) {
            return e;
        }
        throw new AssertionError("the call succeeded");
    }

    /** Returns the MQ reason code behind an exception. */
    static int reason(Throwable failure) {
        for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
            if (cause instanceof MQException mq) {
                return mq.getReason();
            }
        }
        throw new AssertionError("no reason code", failure);
    }

    static void same(Object expected, Object found) {
        if (!Objects.equals(expected, found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
