// JMS 2.0 producers, delivery delay, reports, temporary queues, and the features that are refused.

import com.ibm.mq.constants.CMQC;
import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.mq.jms.MQXAConnectionFactory;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.jms.CompletionListener;
import javax.jms.Connection;
import javax.jms.DeliveryMode;
import javax.jms.JMSConsumer;
import javax.jms.JMSContext;
import javax.jms.Message;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;
import javax.jms.Topic;
import javax.jms.XAConnection;
import javax.transaction.xa.XAException;

final class Sending {
    private Sending() { }

    public static void completionListenerIsCalled() throws Exception {
        Queue queue = Rig.queue("");
        BlockingQueue<Object> outcomes = new LinkedBlockingQueue<>();
        try (JMSContext context = Rig.factory().createContext()) {
            context.createProducer().setProperty("n", 0).setAsync(new CompletionListener() {
                @Override
                public void onCompletion(Message message) {
                    outcomes.add("sent");
                }

                @Override
                public void onException(Message message, Exception exception) {
                    outcomes.add(exception);
                }
            }).send(queue, "text");
            Rig.same("sent", Rig.next(outcomes));
        }
        Rig.same(List.of(0), Rig.drain(queue));
    }

    public static void longMessagesArriveWhole() throws Exception {
        for (String options : List.of("", "?readAheadAllowed=1&putAsyncAllowed=1")) {
            Queue queue = Rig.queue(options);
            try (JMSContext context = Rig.factory().createContext()) {
                List<byte[]> bodies = List.of(new byte[1], new byte[4097], new byte[2], new byte[1_000_003]);
                for (byte[] body : bodies) {
                    new Random(body.length).nextBytes(body);
                    context.createProducer().setDeliveryMode(DeliveryMode.NON_PERSISTENT).send(queue, body);
                }
                JMSConsumer consumer = context.createConsumer(queue);
                for (byte[] body : bodies) {
                    Rig.same(true, Arrays.equals(body, consumer.receiveBody(byte[].class, Rig.WAIT_MS)));
                }
            }
        }
    }

    public static void delayedMessagesWaitForTheirTime() throws Exception {
        Queue queue = Rig.queue("?putAsyncAllowed=1");
        try (JMSContext context = Rig.factory().createContext(); Connection connection = Rig.connect()) {
            context.createProducer().setDeliveryDelay(3_600_000).setProperty("n", 0).send(queue, new byte[2_000_000]);
            Session session = connection.createSession();
            MessageProducer producer = session.createProducer(queue);
            producer.setDeliveryDelay(300);
            producer.send(session.createTextMessage("soon"));
            Message message = context.createConsumer(queue).receive(Rig.WAIT_MS);
            Rig.same("soon", message.getBody(String.class));
            Rig.same(true, System.currentTimeMillis() >= message.getJMSDeliveryTime());
        }
        Rig.same(List.of(), Rig.drain(queue));
    }

    public static void reportsCanBeRead() throws Exception {
        Queue queue = Rig.queue("");
        Queue reports = Rig.queue("");
        try (JMSContext context = Rig.factory().createContext()) {
            Message request = context.createTextMessage("request");
            request.setIntProperty("JMS_IBM_Report_COA", CMQC.MQRO_COA);
            request.setIntProperty("JMS_IBM_Report_COD", CMQC.MQRO_COD_WITH_DATA);
            context.createProducer().setJMSReplyTo(reports).send(queue, request);
            context.createConsumer(queue).receive(Rig.WAIT_MS);
            JMSConsumer consumer = context.createConsumer(reports, "JMSCorrelationID = '" + request.getJMSMessageID() + "'");
            Rig.same(CMQC.MQFB_COA, consumer.receive(Rig.WAIT_MS).getIntProperty("JMS_IBM_Feedback"));
            Rig.same("request", consumer.receiveBody(String.class, Rig.WAIT_MS));
        }
    }

    public static void utf16TextIsConvertedWithoutItsByteOrderMark() throws Exception {
        Queue queue = Rig.queue("?CCSID=1200&receiveConversion=2");
        try (JMSContext context = Rig.factory().createContext()) {
            context.createProducer().send(queue, "grüße");
            Rig.same("grüße", context.createConsumer(queue).receiveBody(String.class, Rig.WAIT_MS));
        }
    }

    public static void modelQueuesOfIbmSamplesWork() throws Exception {
        for (String model : List.of("SYSTEM.DEFAULT.MODEL.QUEUE", "SYSTEM.JMS.TEMPQ.MODEL", "DEV.APP.MODEL.QUEUE")) {
            MQConnectionFactory factory = Rig.factory();
            factory.setTemporaryModel(model);
            try (JMSContext context = factory.createContext()) {
                Queue replies = context.createTemporaryQueue();
                context.createProducer().setDeliveryMode(DeliveryMode.NON_PERSISTENT).send(replies, model);
                Rig.same(model, context.createConsumer(replies).receiveBody(String.class, Rig.WAIT_MS));
            }
        }
    }

    public static void topicsAndXaAreRefusedAndTheConnectionContinues() throws Exception {
        Queue queue = Rig.queue("");
        try (XAConnection connection = Rig.configure(new MQXAConnectionFactory()).createXAConnection()) {
            connection.start();
            Session session = connection.createSession();
            Topic topic = session.createTopic("dev/news");
            Rig.same(2298, Rig.reason(Rig.failure(() -> session.createProducer(topic))));
            Rig.same(2298, Rig.reason(Rig.failure(() -> session.createProducer(null).send(topic, session.createMessage()))));
            Rig.same(2298, Rig.reason(Rig.failure(() -> session.createConsumer(topic))));
            Rig.same(XAException.XAER_RMERR, ((XAException) Rig.failure(connection::createXASession).getCause()).errorCode);
            Rig.fill(queue, 1, 1);
            Rig.same(0, Rig.number(session.createConsumer(queue).receive(Rig.WAIT_MS)));
        }
    }
}
