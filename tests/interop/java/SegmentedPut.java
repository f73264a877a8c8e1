import com.ibm.mq.MQEnvironment;
import com.ibm.mq.MQMessage;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.constants.CMQC;
import java.nio.file.Files;
import java.nio.file.Paths;

/** Puts a file as one text that the queue manager may split. Arguments: port, address and file. */
public final class SegmentedPut {
    private SegmentedPut() {
    }

    public static void main(String[] args) throws Exception {
        MQEnvironment.hostname = "127.0.0.1";
        MQEnvironment.port = Integer.parseInt(args[0]);
        MQEnvironment.channel = "DEV.APP.SVRCONN";
        MQMessage message = new MQMessage();
        message.format = CMQC.MQFMT_STRING;
        message.characterSet = 1208;
        message.persistence = CMQC.MQPER_PERSISTENT;
        message.messageFlags = CMQC.MQMF_SEGMENTATION_ALLOWED;
        message.write(Files.readAllBytes(Paths.get(args[2])));

        MQQueueManager manager = new MQQueueManager("QM1");
        manager.put(args[1], "GATE1", message);
        manager.disconnect();
    }
}
