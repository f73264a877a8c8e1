// Makes the calls that tests/it/differential.rs makes with mq-client, on the queue CALLS.
//
// Usage: Differential PORT CHANNEL USER

import static com.ibm.mq.constants.CMQC.*;

import com.ibm.mq.MQEnvironment;
import com.ibm.mq.MQException;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.jmqi.MQGMO;
import com.ibm.mq.jmqi.MQMD;
import com.ibm.mq.jmqi.handles.Phobj;
import java.util.Arrays;
import java.util.Hashtable;
import java.util.List;
import java.util.Vector;

public final class Differential {
    public static void main(String[] args) throws Exception {
        MQException.log = null;
        System.setProperty("user.name", args[2]);
        Hashtable<String, Object> properties = new Hashtable<>();
        properties.put(HOST_NAME_PROPERTY, "127.0.0.1");
        properties.put(PORT_PROPERTY, Integer.parseInt(args[0]));
        properties.put(CHANNEL_PROPERTY, args[1]);
        properties.put(TRANSPORT_PROPERTY, TRANSPORT_MQSERIES_CLIENT);
        properties.put(USER_ID_PROPERTY, args[2]);
        properties.put(PASSWORD_PROPERTY, "p\u00e4ssw\u00f6rd!");
        properties.put(USE_MQCSP_AUTHENTICATION_PROPERTY, true);
        // ZLIBFAST, then none. The queue manager has to choose none, or the long put below fails.
        MQEnvironment.msgCompList = new Vector<>(List.of(2, 0));
        MQQueueManager queueManager = new MQQueueManager("QM1", properties);
        MqiRaw raw = new MqiRaw(queueManager);

        Phobj queue = raw.open(raw.od(MQOT_Q, "CALLS"),
            MQOO_INPUT_SHARED | MQOO_OUTPUT | MQOO_INQUIRE | MQOO_SET | MQOO_SET_ALL_CONTEXT);
        raw.inquire(queue.getHobj(), new int[] {MQIA_CURRENT_Q_DEPTH, MQCA_Q_NAME}, new int[1], new byte[48]);
        raw.set(queue.getHobj(), new int[] {MQIA_INHIBIT_PUT}, new int[] {0}, new byte[0]);
        byte[] data = new byte[3000];
        Arrays.fill(data, (byte) 'x');
        int putOptions = MQPMO_SYNCPOINT | MQPMO_SYNC_RESPONSE | MQPMO_SET_ALL_CONTEXT;
        raw.put(queue.getHobj(), descriptor(raw), raw.pmo(1, putOptions), data);
        raw.put1(raw.od(MQOT_Q, "CALLS"), descriptor(raw), raw.pmo(1, putOptions), data);
        queueManager.commit();
        MQGMO options = raw.gmo(2, MQGMO_SYNCPOINT | MQGMO_WAIT | MQGMO_PROPERTIES_FORCE_MQRFH2);
        options.setWaitInterval(1000);
        raw.get(queue.getHobj(), descriptor(raw), options, 4096, new byte[4096]);
        queueManager.backout();
        raw.close(queue, MQCO_NONE);
        queueManager.disconnect();
    }

    private static MQMD descriptor(MqiRaw raw) {
        MQMD descriptor = raw.md(2);
        descriptor.setEncoding(0x222);
        descriptor.setFormat(MQFMT_STRING);
        descriptor.setApplIdentityData("Gr\u00fc\u00dfe");
        return descriptor;
    }
}
