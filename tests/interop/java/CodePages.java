import com.ibm.mq.headers.CCSID;
import java.io.UnsupportedEncodingException;
import java.nio.charset.Charset;

/** Prints the character set that IBM's client uses for each CCSID, if the JDK has it. */
public final class CodePages {
    private CodePages() {
    }

    public static void main(String[] ccsids) {
        for (String ccsid : ccsids) {
            try {
                CharsetDump.print(ccsid, Charset.forName(CCSID.getCodepage(Integer.parseInt(ccsid))));
            } catch (UnsupportedEncodingException | IllegalArgumentException e) {
                System.err.println("no character set for " + ccsid);
            }
        }
    }
}
