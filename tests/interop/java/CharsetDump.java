import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.Charset;
import java.nio.charset.CharsetDecoder;
import java.nio.charset.CharsetEncoder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HexFormat;

/** Prints character sets as lines of a label, D or E for the direction, the bytes, and their text in UTF-8. */
public final class CharsetDump {
    private static final byte SHIFT_OUT = 0x0E;
    private static final byte SHIFT_IN = 0x0F;

    private final String label;
    private final CharsetDecoder decoder;
    private final StringBuilder lines = new StringBuilder();

    private CharsetDump(String label, Charset charset) {
        this.label = label;
        decoder = charset.newDecoder();
    }

    public static void main(String[] names) {
        for (String name : names) {
            print(name, Charset.forName(name));
        }
    }

    static void print(String label, Charset charset) {
        CharsetDump dump = new CharsetDump(label, charset);
        dump.decodeAfter(new byte[0]);
        CharsetEncoder encoder = charset.newEncoder();
        for (char character = 0; character < 0xFFFD; character++) {
            if (encoder.canEncode(character)) {
                String text = String.valueOf(character);
                dump.add('E', text.getBytes(charset), text);
            }
        }
        System.out.print(dump.lines);
    }

    private void decodeAfter(byte[] prefix) {
        boolean isShifted = prefix.length > 0 && prefix[0] == SHIFT_OUT;
        for (int next = prefix.length == 0 ? 0 : 0x30; next < 256; next++) {
            byte[] bytes = Arrays.copyOf(prefix, prefix.length + 1);
            bytes[prefix.length] = (byte) next;
            CharBuffer text = CharBuffer.allocate(4);
            if (next == SHIFT_IN && new String(bytes, decoder.charset()).isEmpty()
                || decoder.reset().decode(ByteBuffer.wrap(bytes), text, false).isError()) {
                continue;
            }
            // Only EUC has longer codes. Those of GB 18030 are too many, and are found by encoding.
            boolean mayContinue = prefix.length == 0 || isShifted || next >= 0xA1;
            if (text.position() > 0) {
                add('D', bytes, text.flip().toString());
            } else if (mayContinue && bytes.length < 4) {
                decodeAfter(bytes);
            }
        }
    }

    private void add(char direction, byte[] bytes, String text) {
        HexFormat hex = HexFormat.of();
        lines.append(label).append(' ').append(direction).append(' ').append(hex.formatHex(bytes));
        lines.append(' ').append(hex.formatHex(text.getBytes(StandardCharsets.UTF_8))).append('\n');
    }
}
