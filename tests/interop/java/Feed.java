// Puts numbered, compressed requests to simulated devices, and prints how many matching replies it gets.
//
// Usage: Feed PORT DEVICES MESSAGES

import com.ibm.mq.MQMessage;
import com.ibm.mq.MQQueue;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.constants.CMQC;
import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.HashSet;
import java.util.Set;
import java.util.zip.GZIPOutputStream;

public final class Feed {
    static final int WAIT_MS = 120_000;

    public static void main(String[] args) throws Exception {
        MQQueueManager queueManager = Common.connect(Integer.parseInt(args[0]), "DEV.APP.SVRCONN", "");
        ByteArrayOutputStream packed = new ByteArrayOutputStream();
        try (GZIPOutputStream zip = new GZIPOutputStream(packed)) {
            zip.write("order line\n".repeat(100).getBytes(StandardCharsets.UTF_8));
        }
        Set<ByteBuffer> unanswered = new HashSet<>();
        for (int number = 1; number <= Integer.parseInt(args[2]); number++) {
            for (int device = 1; device <= Integer.parseInt(args[1]); device++) {
                MQMessage request = new MQMessage();
                request.persistence = CMQC.MQPER_PERSISTENT;
                request.messageType = CMQC.MQMT_REQUEST;
                request.replyToQueueName = "DEV.QUEUE.1";
                request.setIntProperty("number", number);
                request.setLongProperty("created", System.currentTimeMillis());
                request.write(packed.toByteArray());
                queueManager.put(CMQC.MQOT_Q, String.format("ORDERS%%DEVSIM%05d", device), "GATE1", null, request, Common.putOptions(true));
                unanswered.add(ByteBuffer.wrap(request.messageId));
            }
            queueManager.commit();
        }
        MQQueue replies = Common.open(queueManager, "DEV.QUEUE.1", CMQC.MQOO_INPUT_SHARED);
        int requests = unanswered.size();
        for (int count = 0; count < requests; count++) {
            MQMessage reply = new MQMessage();
            replies.get(reply, Common.getOptions(true, WAIT_MS));
            unanswered.remove(ByteBuffer.wrap(reply.correlationId));
        }
        queueManager.commit();
        System.out.println(requests - unanswered.size());
        Common.close(queueManager);
    }
}
