// Sends a request to each device and prints the replies, and then answers one request from a device.
//
// Usage: Requests PORT NAME...

import com.ibm.mq.MQMessage;
import com.ibm.mq.MQQueue;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.constants.CMQC;
import java.nio.charset.StandardCharsets;

public final class Requests {
    static final int WAIT_MS = 120_000;

    public static void main(String[] args) throws Exception {
        MQQueueManager queueManager = Common.connect(Integer.parseInt(args[0]), "DEV.APP.SVRCONN", "");
        for (int device = 1; device < args.length; device++) {
            MQMessage request = Common.text("price?", true);
            request.messageType = CMQC.MQMT_REQUEST;
            request.replyToQueueName = "DEV.QUEUE.1";
            // Printable, so that a command-line client can echo it.
            request.messageId = String.format("request%017d", device).getBytes(StandardCharsets.US_ASCII);
            queueManager.put(CMQC.MQOT_Q, "CMD%" + args[device], "GATE1", null, request, Common.putOptions(false));
        }
        MQQueue replies = Common.open(queueManager, "DEV.QUEUE.1", CMQC.MQOO_INPUT_SHARED);
        for (int device = 1; device < args.length; device++) {
            MQMessage reply = new MQMessage();
            replies.get(reply, Common.getOptions(false, WAIT_MS));
            String correlation = new String(reply.correlationId, StandardCharsets.US_ASCII);
            System.out.println(Common.read(reply) + " " + correlation.replace("\0", ""));
        }

        MQMessage request = new MQMessage();
        Common.open(queueManager, "DEV.QUEUE.2", CMQC.MQOO_INPUT_SHARED).get(request, Common.getOptions(false, WAIT_MS));
        MQMessage reply = Common.text("noon", true);
        reply.messageType = CMQC.MQMT_REPLY;
        reply.correlationId = (request.report & CMQC.MQRO_PASS_CORREL_ID) != 0 ? request.correlationId : request.messageId;
        queueManager.put(CMQC.MQOT_Q, request.replyToQueueName, request.replyToQueueManagerName, null, reply, Common.putOptions(false));
        Common.close(queueManager);
    }
}
