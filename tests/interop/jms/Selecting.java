// Selectors for consumers, browsers and listeners, and selectors that must be refused.

import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.jms.Connection;
import javax.jms.InvalidSelectorException;
import javax.jms.JMSContext;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.Queue;
import javax.jms.QueueBrowser;
import javax.jms.Session;

final class Selecting {
    private Selecting() { }

    public static void consumersBrowsersAndListenersSelect() throws Exception {
        Queue queue = Rig.queue("");
        Rig.fill(queue, 2000, 2);
        BlockingQueue<Integer> seen = new LinkedBlockingQueue<>();
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            Rig.same(List.of(1997, 1999), browse(session, queue, "n > 1995 AND JMSDeliveryMode = 'NON_PERSISTENT'"));
            Rig.same(null, session.createConsumer(queue, "1 = 0").receiveNoWait());
            Rig.same(null, session.createConsumer(queue, "n NOT IN ('a') OR n NOT LIKE 'a%'").receiveNoWait());
            MessageConsumer consumer = session.createConsumer(queue, "n BETWEEN 1990 AND 1991");
            Rig.same(1990, Rig.number(consumer.receiveNoWait()));
            session.rollback();
            Rig.same(1990, Rig.number(consumer.receive(1)));
            Rig.same(1991, Rig.number(consumer.receive(1)));
            Rig.same(null, consumer.receive(1));
            session.commit();
            connection.createSession().createConsumer(queue, "n = 7").setMessageListener(m -> seen.add(Rig.number(m)));
            Rig.fill(queue, 10, 1);
            Rig.same(List.of(7, 7), Rig.next(seen, 2));
        }
        Rig.same(2006, Rig.drain(queue).size());
    }

    /** Each selector matches the second of two messages. The values are those that the client reports for it. */
    public static void headersAndPropertiesHaveTheValuesThatJmsShows() throws Exception {
        Queue queue = Rig.queue("");
        String longId = "a correlation id that is longer than 24 bytes: ä";
        try (JMSContext context = Rig.factory().createContext(); Connection connection = Rig.connect()) {
            context.createProducer().setProperty("n", 0).setJMSCorrelationID(longId + "?").send(queue, "first");
            Message second = context.createTextMessage("second");
            Map<String, Object> properties = Map.of("n", 1, "s", "it's <€>", "b", true, "f", 1.5f, "l", 1L << 40);
            for (Map.Entry<String, Object> property : properties.entrySet()) {
                second.setObjectProperty(property.getKey(), property.getValue());
            }
            second.setStringProperty("JMSXGroupID", "group");
            second.setIntProperty("JMSXGroupSeq", 3);
            context.createProducer().setJMSCorrelationID(longId).setJMSType("order").setPriority(3).send(queue, second);
            for (String selector : List.of(
                    "JMSCorrelationID = '" + longId + "'",
                    "JMSMessageID = '" + second.getJMSMessageID() + "' AND n = 1",
                    "JMSTimestamp = " + second.getJMSTimestamp() + " AND n = 1",
                    "JMSType = 'order'", "JMSPriority < 4", "JMSXGroupID = 'group' AND JMSXGroupSeq = 3",
                    "s = 'it''s <€>'", "s LIKE '%<_>'", "b", "f * 2 = 3", "l > 1e12", "s IS NOT NULL AND absent IS NULL",
                    "NOT (b = FALSE)", "JMSXDeliveryCount = 1 AND JMSXUserID = 'app' AND n <> 0")) {
                Rig.same(selector + List.of(1), selector + browse(connection.createSession(), queue, selector));
            }
        }
    }

    public static void badSelectorsAreRefusedAndTheSessionContinues() throws Exception {
        Queue queue = Rig.queue("");
        Rig.fill(queue, 1, 1);
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession();
            for (String selector : List.of("n = = 1", "n + 1", "TRUE = 0",
                    "(".repeat(1000) + "n = 0" + ")".repeat(1000), "s LIKE '%" + "_".repeat(5000) + "%'")) {
                Exception failure = Rig.failure(() -> session.createConsumer(queue, selector));
                Rig.same(true, failure instanceof InvalidSelectorException);
                Rig.same(2459, Rig.reason(failure));
            }
            // This one fails inside the client, which cannot send more than a segment.
            Rig.failure(() -> session.createConsumer(queue, "s = '" + "x".repeat(1 << 20) + "'"));
            Rig.same(0, Rig.number(session.createConsumer(queue, "n = 0").receive(Rig.WAIT_MS)));
        }
    }

    private static List<Integer> browse(Session session, Queue queue, String selector) throws Exception {
        List<Integer> found = new ArrayList<>();
        try (QueueBrowser browser = session.createBrowser(queue, selector)) {
            for (Enumeration<?> all = browser.getEnumeration(); all.hasMoreElements();) {
                found.add(Rig.number((Message) all.nextElement()));
            }
        }
        return found;
    }
}
