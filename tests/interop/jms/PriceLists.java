// Sends a price list, cancels a message, or reads the gateway's reply, as the guide to deliveries does.

import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.Queue;
import javax.jms.Session;

/** Takes `send ADDRESS TEXT`, `cancel ID` or `reply ID`, and prints the new message's id or the reply. */
final class PriceLists {
    private PriceLists() { }

    public static void main(String[] args) throws JMSException {
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession();
            Queue reports = session.createQueue("DEV.QUEUE.1");
            if (args[0].equals("reply")) {
                Message reply = session.createConsumer(reports, "JMSCorrelationID = '" + args[1] + "'").receive(Rig.WAIT_MS);
                System.out.println(reply.getBody(String.class));
                return;
            }
            boolean isList = args[0].equals("send");
            Message message = session.createTextMessage(args[args.length - 1]);
            message.setJMSReplyTo(reports);
            if (isList) {
                message.setStringProperty("mqe_replace", "list");
                message.setBooleanProperty("mqe_summary", true);
            }
            session.createProducer(session.createQueue("queue://GATE1/" + (isList ? args[1] : "SYSTEM.MQE.CANCEL"))).send(message);
            System.out.println(message.getJMSMessageID());
        }
    }
}
