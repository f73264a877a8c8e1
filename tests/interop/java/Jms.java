// Poison messages and selectors with IBM's classes for JMS. Arguments: PORT [USER PASSWORD].

import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.Objects;
import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;

final class Jms {
    private static final long WAIT_MS = 20_000;

    private Jms() {}

    public static void main(String[] args) throws JMSException {
        MQConnectionFactory factory = new MQConnectionFactory();
        factory.setTransportType(WMQConstants.WMQ_CM_CLIENT);
        factory.setHostName("127.0.0.1");
        factory.setPort(Integer.parseInt(args[0]));
        factory.setChannel("DEV.APP.SVRCONN");
        boolean hasUser = args.length > 1;
        try (Connection connection = hasUser ? factory.createConnection(args[1], args[2]) : factory.createConnection()) {
            connection.start();
            Session session = connection.createSession(true, Session.SESSION_TRANSACTED);
            poison(session, "DEV.QUEUE.1", "DEV.QUEUE.3");
            poison(session, "DEV.QUEUE.2", "DEV.DEAD.LETTER.QUEUE");
            selectors(session);
        }
        System.out.println("all checks passed");
    }

    /** After two rollbacks the message is on the target queue with its context, and the next one is delivered. */
    private static void poison(Session session, String from, String target) throws JMSException {
        Queue queue = session.createQueue(from);
        String id = send(session, queue, "poison").getJMSMessageID();
        send(session, queue, "next");
        Message original = null;
        try (MessageConsumer consumer = session.createConsumer(queue)) {
            for (int i = 0; i < 2; i++) {
                original = consumer.receive(WAIT_MS);
                same(id, original.getJMSMessageID());
                session.rollback();
            }
            same("next", consumer.receive(WAIT_MS).getStringProperty("k"));
            session.commit();
        }
        Message moved = take(session, session.createQueue(target), null);
        // The client gives a dead letter a new message id.
        if (!target.contains("DEAD")) same(id, moved.getJMSMessageID());
        for (String field : new String[] {"JMSXUserID", "JMSXAppID", "JMS_IBM_PutDate", "JMS_IBM_PutTime"}) {
            same(original.getStringProperty(field), moved.getStringProperty(field));
        }
    }

    private static void selectors(Session session) throws JMSException {
        Queue queue = session.createQueue("DEV.QUEUE.3");
        send(session, queue, "red");
        String id = send(session, queue, "green").getJMSMessageID();
        same("green", take(session, queue, "JMSMessageID='" + id + "'").getStringProperty("k"));
        send(session, queue, "blue");
        same("blue", take(session, queue, "k='blue'").getStringProperty("k"));
        Message reply = session.createTextMessage("reply");
        reply.setJMSCorrelationID(id);
        send(session, queue, reply, "reply");
        same("reply", take(session, queue, "JMSCorrelationID='" + id + "'").getStringProperty("k"));
        same("red", take(session, queue, null).getStringProperty("k"));
    }

    private static Message send(Session session, Queue queue, String k) throws JMSException {
        return send(session, queue, session.createTextMessage(k), k);
    }

    private static Message send(Session session, Queue queue, Message message, String k) throws JMSException {
        message.setStringProperty("k", k);
        try (MessageProducer producer = session.createProducer(queue)) {
            producer.send(message);
        }
        session.commit();
        return message;
    }

    private static Message take(Session session, Queue queue, String selector) throws JMSException {
        try (MessageConsumer consumer = session.createConsumer(queue, selector)) {
            Message message = consumer.receive(WAIT_MS);
            session.commit();
            return message;
        }
    }

    private static void same(Object expected, Object found) {
        if (!Objects.equals(expected, found)) throw new AssertionError("expected " + expected + ", found " + found);
    }
}
