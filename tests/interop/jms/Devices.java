// Steps of tests in which devices or a restart take part.

import java.util.concurrent.CompletableFuture;
import javax.jms.Connection;
import javax.jms.JMSConsumer;
import javax.jms.JMSContext;
import javax.jms.JMSException;
import javax.jms.Message;

final class Devices {
    private Devices() { }

    /** Answers every request on DEV.QUEUE.1 with its own text. */
    public static void replyToAll() throws Exception {
        try (JMSContext context = Rig.factory().createContext()) {
            JMSConsumer requests = context.createConsumer(context.createQueue("DEV.QUEUE.1"));
            for (Message request = requests.receiveNoWait(); request != null; request = requests.receiveNoWait()) {
                context.createProducer().send(request.getJMSReplyTo(), request.getBody(String.class));
            }
        }
    }

    /** Listens until the gateway shuts down. */
    public static void listenUntilShutdown() throws Exception {
        CompletableFuture<JMSException> failure = new CompletableFuture<>();
        Connection connection = Rig.connect();
        connection.setExceptionListener(failure::complete);
        connection.createSession().createConsumer(Rig.queue("")).setMessageListener(message -> { });
        System.out.println("listening");
        failure.get();
    }

    /** Sends to one device with a delay of an hour, with one of a second, and without one. */
    public static void sendDelayed() throws Exception {
        try (JMSContext context = Rig.factory().createContext()) {
            for (long delay : new long[] {3_600_000, 1000, 0}) {
                context.createProducer().setDeliveryDelay(delay)
                        .send(context.createQueue("queue://GATE1/ORDERS%//DEV00042"), "delay " + delay);
            }
        }
    }
}
