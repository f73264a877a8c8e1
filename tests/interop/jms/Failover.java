// An application that lives through a takeover by a standby node.

import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Session;
import javax.jms.TransactionRolledBackException;

/** Reads the system properties nodes, a connection name list, and anyQueueManager. */
final class Failover {
    private Failover() { }

    /** The test ends the active node after the first line, and then puts a message on DEV.QUEUE.2 of the new one. */
    public static void continueOnTheOtherNode() throws Exception {
        MQConnectionFactory factory = Rig.factory();
        factory.setConnectionNameList(System.getProperty("nodes"));
        factory.setQueueManager("QM1");
        factory.setClientReconnectOptions(
                Boolean.getBoolean("anyQueueManager") ? WMQConstants.WMQ_CLIENT_RECONNECT : WMQConstants.WMQ_CLIENT_RECONNECT_Q_MGR);
        try (Connection connection = factory.createConnection()) {
            BlockingQueue<Message> heard = new LinkedBlockingQueue<>();
            Session listening = connection.createSession();
            listening.createConsumer(listening.createQueue("DEV.QUEUE.2")).setMessageListener(heard::add);
            connection.start();
            Session session = connection.createSession(Session.SESSION_TRANSACTED);
            MessageProducer producer = session.createProducer(session.createQueue("DEV.QUEUE.1"));
            MessageConsumer consumer = session.createConsumer(session.createQueue("DEV.QUEUE.1"));
            send(session, producer, 0);
            session.commit();
            send(session, producer, 1);
            System.out.println("one committed, one open");

            Rig.next(heard);
            Rig.same(true, Rig.failure(session::commit) instanceof TransactionRolledBackException);
            send(session, producer, 1);
            session.commit();
            List<Integer> found = new ArrayList<>();
            for (Message message = consumer.receiveNoWait(); message != null; message = consumer.receiveNoWait()) {
                found.add(Rig.number(message));
            }
            session.commit();
            Rig.same(Rig.numbers(0, 2), found);
        }
    }

    private static void send(Session session, MessageProducer producer, int number) throws JMSException {
        Message message = session.createMessage();
        message.setIntProperty("n", number);
        producer.send(message);
    }
}
