// What applications see when an operator stops their channel with MODE(QUIESCE).

import com.ibm.mq.constants.CMQC;
import com.ibm.mq.constants.CMQCFC;
import com.ibm.mq.headers.pcf.PCFMessage;
import com.ibm.mq.headers.pcf.PCFMessageAgent;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import javax.jms.Connection;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;

final class Stopping {
    private Stopping() { }

    /** IBM's Kafka connectors retry after 2161 and 2009, but not after 2202. */
    public static void callsCanBeRetriedAndUnitsOfWorkEnd() throws Exception {
        Queue queue = Rig.queue("");
        Rig.fill(queue, 3, 1);
        PCFMessageAgent agent = new PCFMessageAgent("127.0.0.1", Rig.PORT, "DEV.ADMIN.SVRCONN");
        Connection connection = Rig.connect();
        Session session = connection.createSession(Session.SESSION_TRANSACTED);
        MessageProducer producer = session.createProducer(queue);
        MessageConsumer consumer = session.createConsumer(queue);
        Rig.same(0, Rig.number(consumer.receive(Rig.WAIT_MS)));
        Session abandoned = Rig.connect().createSession(Session.SESSION_TRANSACTED);
        Rig.same(1, Rig.number(abandoned.createConsumer(queue).receive(Rig.WAIT_MS)));
        BlockingQueue<Integer> reasons = new LinkedBlockingQueue<>();
        Connection listening = Rig.connect();
        listening.setExceptionListener(failure -> reasons.add(Rig.reason(failure)));
        listening.createSession().createConsumer(Rig.queue("")).setMessageListener(message -> { });

        agent.send(command(CMQCFC.MQCMD_STOP_CHANNEL));
        Rig.same(CMQC.MQRC_Q_MGR_QUIESCING, Rig.reason(Rig.failure(() -> consumer.receive(Rig.WAIT_MS))));
        Rig.same(CMQC.MQRC_Q_MGR_QUIESCING, Rig.reason(Rig.failure(() -> producer.send(session.createMessage()))));
        session.commit();
        connection.close();

        // A connection that is made after the restart outlasts the old ones, whose work is backed out.
        agent.send(command(CMQCFC.MQCMD_START_CHANNEL));
        try (Connection later = Rig.connect()) {
            MessageConsumer redelivered = later.createSession().createConsumer(queue, "n = 1");
            Rig.same(true, redelivered.receive(Rig.WAIT_MS).getJMSRedelivered());
            Rig.same(CMQC.MQRC_CONNECTION_BROKEN, Rig.reason(Rig.failure(abandoned::commit)));
            Rig.same(CMQC.MQRC_CONNECTION_BROKEN, Rig.next(reasons));
        }
        Rig.same(List.of(2), Rig.drain(queue));
        agent.disconnect();
    }

    private static PCFMessage command(int command) {
        PCFMessage request = new PCFMessage(command);
        request.addParameter(CMQCFC.MQCACH_CHANNEL_NAME, "DEV.APP.SVRCONN");
        return request;
    }
}
